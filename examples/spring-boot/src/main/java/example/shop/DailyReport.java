package example.shop;

import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.springframework.boot.context.event.ApplicationReadyEvent;
import org.springframework.context.event.EventListener;
import org.springframework.messaging.support.MessageBuilder;
import org.springframework.stereotype.Component;

/** Writes a report every morning, on one instance of the application. */
@Component
@RocketMQMessageListener(topic = "Reports", consumerGroup = "reports")
public class DailyReport implements RocketMQListener<String> {
    private final NamedSender sender;
    private final Shop shop;

    public DailyReport(NamedSender sender, Shop shop) {
        this.sender = sender;
        this.shop = shop;
    }

    @EventListener(ApplicationReadyEvent.class)
    public void register() throws InterruptedException {
        sender.send("Reports", MessageBuilder.withPayload("daily")
            .setHeader("SCHEDULE_NAME", "daily-report")
            .setHeader("SCHEDULE_MODE", "repeat")
            .setHeader("SCHEDULE_REPEAT", "0 9 * * *")
            .setHeader("SCHEDULE_ZONE", "Asia/Shanghai")
            .build());
    }

    @Override
    public void onMessage(String kind) {
        shop.writeReport();
    }
}
