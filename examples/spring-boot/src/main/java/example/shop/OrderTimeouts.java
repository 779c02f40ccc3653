package example.shop;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.time.Instant;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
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

    public void orderPlaced(String orderId, Instant placedAt) throws Exception {
        long dueMs = placedAt.plus(Duration.ofMinutes(30)).toEpochMilli();
        Message message = new Message("OrderTimeouts", orderId.getBytes(UTF_8));
        message.putUserProperty("__STARTDELIVERTIME", Long.toString(dueMs));
        message.putUserProperty("SCHEDULE_NAME", "payment-timeout:" + orderId);
        sender.send(message);
    }

    /** Unless this returns CANCELLED, the timeout may have closed the order, or may still arrive. */
    public NamedSender.Outcome orderPaid(String orderId) throws Exception {
        Message message = new Message("OrderTimeouts", orderId.getBytes(UTF_8));
        message.putUserProperty("SCHEDULE_NAME", "payment-timeout:" + orderId);
        message.putUserProperty("SCHEDULE_MODE", "cancel");
        return sender.send(message);
    }

    @Override
    public void onMessage(String orderId) {
        shop.closeUnlessPaid(orderId);
    }
}
