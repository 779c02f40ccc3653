import java.time.Duration;
import java.time.Instant;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.messaging.Message;
import org.springframework.messaging.MessagingException;
import org.springframework.messaging.support.MessageBuilder;

/** The guide's recipes for RocketMQ-Spring. tests/clients/java/src/recipes/Runner.java calls them. */
public final class SpringRecipes {
    private final RocketMQTemplate rocketMQTemplate;
    private final String topic;

    @EnableAutoConfiguration
    public static class Application {}

    public SpringRecipes(String namesrv, String topic) {
        this.topic = topic;
        rocketMQTemplate = SpringApplication.run(Application.class, "--rocketmq.name-server=" + namesrv,
            "--rocketmq.producer.group=producers-" + topic).getBean(RocketMQTemplate.class);
    }

    // BEGIN docs/guide/named-messages.md
    void orderPlaced(String orderId, Instant placedAt) throws Exception {
        long dueMs = placedAt.plus(Duration.ofMinutes(30)).toEpochMilli();
        send(MessageBuilder.withPayload("close " + orderId)
            .setHeader("__STARTDELIVERTIME", dueMs)
            .setHeader("SCHEDULE_NAME", "payment-timeout:" + orderId)
            .build());
    }

    boolean orderPaid(String orderId) throws Exception {
        return send(MessageBuilder.withPayload("cancel")
            .setHeader("SCHEDULE_NAME", "payment-timeout:" + orderId)
            .setHeader("SCHEDULE_MODE", "cancel")
            .build());
    }

    void heartbeat(String deviceId, Instant seenAt) throws Exception {
        long dueMs = seenAt.plusSeconds(90).toEpochMilli();
        send(MessageBuilder.withPayload("offline " + deviceId)
            .setHeader("__STARTDELIVERTIME", dueMs)
            .setHeader("SCHEDULE_NAME", "offline:" + deviceId)
            .build());
    }

    void rideBooked(String rideId, Instant pickupAt) throws Exception {
        long dueMs = pickupAt.minus(Duration.ofMinutes(5)).toEpochMilli();
        send(MessageBuilder.withPayload("remind " + rideId)
            .setHeader("__STARTDELIVERTIME", dueMs)
            .setHeader("SCHEDULE_NAME", "reminder:" + rideId)
            .setHeader("SCHEDULE_EXPIRE_MS", "120000")
            .build());
    }

    /** Returns false if a cancel was too late. Retries for 45 s, which outlasts a takeover. */
    boolean send(Message<?> message) throws Exception {
        long deadlineMs = System.currentTimeMillis() + 45_000;
        boolean isCancel = "cancel".equals(message.getHeaders().get("SCHEDULE_MODE"));
        Object dueMs = message.getHeaders().get("__STARTDELIVERTIME");
        if (dueMs == null && !isCancel) throw new IllegalArgumentException("set __STARTDELIVERTIME");
        while (true) {
            Exception failure;
            try {
                SendStatus status = rocketMQTemplate.syncSend(topic, message).getSendStatus();
                if (status == SendStatus.SEND_OK) return true;
                failure = new IllegalStateException("unconfirmed: " + status);
                // The message is held. Once it is due, every further attempt would arrive too.
                if (!isCancel) deadlineMs = Math.min(deadlineMs, Long.parseLong(dueMs.toString()) - 5_000);
            } catch (MessagingException e) {
                int code = responseCode(e.getCause());
                if (code == 604) return false;
                if (code == 13 || code == 16) throw e;
                failure = e;
            }
            if (System.currentTimeMillis() > deadlineMs) throw failure;
            Thread.sleep(1_000);
        }
    }

    static int responseCode(Throwable e) {
        if (e instanceof MQBrokerException) return ((MQBrokerException) e).getResponseCode();
        return e instanceof MQClientException ? ((MQClientException) e).getResponseCode() : -1;
    }
    // END docs/guide/named-messages.md

    void sendWithoutDueTime(String body) throws Exception {
        send(MessageBuilder.withPayload(body).build());
    }
}
