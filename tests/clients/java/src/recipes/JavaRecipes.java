package recipes;

import static java.nio.charset.StandardCharsets.UTF_8;

import driver.WarmUp;
import example.shop.NamedSender;
import java.time.Duration;
import java.time.Instant;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;

/** The guide's recipes for the Java client. {@link Runner} calls them. */
public final class JavaRecipes {
    private final NamedSender sender;
    private final String topic;

    public JavaRecipes(String namesrv, String topic) throws Exception {
        WarmUp.run();
        this.topic = topic;
        DefaultMQProducer producer = new DefaultMQProducer("producers-" + topic);
        producer.setNamesrvAddr(namesrv);
        // The default of 3 s is too short for a busy machine.
        producer.setSendMsgTimeout(60_000);
        producer.start();
        sender = new NamedSender(producer);
    }

    // BEGIN docs/guide/named-messages.md
    void orderPlaced(String orderId, Instant placedAt) throws Exception {
        long dueMs = placedAt.plus(Duration.ofMinutes(30)).toEpochMilli();
        Message message = new Message(topic, ("close " + orderId).getBytes(UTF_8));
        message.putUserProperty("__STARTDELIVERTIME", Long.toString(dueMs));
        message.putUserProperty("SCHEDULE_NAME", "payment-timeout:" + orderId);
        sender.send(message);
    }

    NamedSender.Outcome orderPaid(String orderId) throws Exception {
        Message message = new Message(topic, "cancel".getBytes(UTF_8));
        message.putUserProperty("SCHEDULE_NAME", "payment-timeout:" + orderId);
        message.putUserProperty("SCHEDULE_MODE", "cancel");
        return sender.send(message);
    }

    void heartbeat(String deviceId, Instant seenAt) throws Exception {
        long dueMs = seenAt.plusSeconds(90).toEpochMilli();
        Message message = new Message(topic, ("offline " + deviceId).getBytes(UTF_8));
        message.putUserProperty("__STARTDELIVERTIME", Long.toString(dueMs));
        message.putUserProperty("SCHEDULE_NAME", "offline:" + deviceId);
        sender.send(message);
    }

    void rideBooked(String rideId, Instant pickupAt) throws Exception {
        long dueMs = pickupAt.minus(Duration.ofMinutes(5)).toEpochMilli();
        Message message = new Message(topic, ("remind " + rideId).getBytes(UTF_8));
        message.putUserProperty("__STARTDELIVERTIME", Long.toString(dueMs));
        message.putUserProperty("SCHEDULE_NAME", "reminder:" + rideId);
        message.putUserProperty("SCHEDULE_EXPIRE_MS", "120000");
        sender.send(message);
    }
    // END docs/guide/named-messages.md

    /** Registers a series. Repeating that is safe, so it retries until the result is confirmed. */
    void startPolling(String feedId) throws Exception {
        Message message = new Message(topic, ("poll " + feedId).getBytes(UTF_8));
        message.putUserProperty("SCHEDULE_NAME", "poll:" + feedId);
        message.putUserProperty("SCHEDULE_MODE", "repeat");
        message.putUserProperty("SCHEDULE_REPEAT", "*/2 * * * * ?");
        message.putUserProperty("SCHEDULE_ZONE", "Asia/Shanghai");
        sender.send(message);
    }

    void stopPolling(String feedId) throws Exception {
        Message message = new Message(topic, "cancel".getBytes(UTF_8));
        message.putUserProperty("SCHEDULE_NAME", "poll:" + feedId);
        message.putUserProperty("SCHEDULE_MODE", "cancel");
        sender.send(message);
    }

    void sendWithoutDueTime(String body) throws Exception {
        sender.send(new Message(topic, body.getBytes(UTF_8)));
    }
}
