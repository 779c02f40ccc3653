package example.shop;

import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.springframework.stereotype.Component;

/** After an exception, the proxy retries the message with the delays in its --retry-delays. */
@Component
@RocketMQMessageListener(topic = "Payments", consumerGroup = "pay-notify", maxReconsumeTimes = 4)
public class PaymentNotifications implements RocketMQListener<String> {
    private final Shop shop;

    public PaymentNotifications(Shop shop) {
        this.shop = shop;
    }

    @Override
    public void onMessage(String orderId) {
        shop.notifyMerchant(orderId);
    }
}
