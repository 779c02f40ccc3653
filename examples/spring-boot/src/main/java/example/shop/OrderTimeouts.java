package example.shop;

import java.time.Duration;
import java.time.Instant;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.springframework.messaging.support.MessageBuilder;
import org.springframework.stereotype.Component;

/** Closes an order that is not paid within 30 minutes. */
@Component
@RocketMQMessageListener(topic = "OrderTimeouts", consumerGroup = "order-timeouts")
public class OrderTimeouts implements RocketMQListener<String> {
    private final NamedSender sender;
    private final Shop shop;

    public OrderTimeouts(NamedSender sender, Shop shop) {
        this.sender = sender;
        this.shop = shop;
    }

    public void orderPlaced(String orderId, Instant placedAt) throws InterruptedException {
        sender.send("OrderTimeouts", MessageBuilder.withPayload(orderId)
            .setHeader("__STARTDELIVERTIME", placedAt.plus(Duration.ofMinutes(30)).toEpochMilli())
            .setHeader("SCHEDULE_NAME", "payment-timeout:" + orderId)
            .build());
    }

    /** Returns false if the timeout may already be on its way. */
    public boolean orderPaid(String orderId) throws InterruptedException {
        return sender.send("OrderTimeouts", MessageBuilder.withPayload(orderId)
            .setHeader("SCHEDULE_NAME", "payment-timeout:" + orderId)
            .setHeader("SCHEDULE_MODE", "cancel")
            .build());
    }

    @Override
    public void onMessage(String orderId) {
        shop.closeUnlessPaid(orderId);
    }
}
