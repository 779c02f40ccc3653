package recipes;

import static java.nio.charset.StandardCharsets.UTF_8;

import driver.WarmUp;
import java.time.Duration;
import java.time.Instant;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.remoting.exception.RemotingException;

/** The guide's recipes for the Java client. {@link Runner} calls them. */
public final class JavaRecipes {
    private final DefaultMQProducer producer;
    private final String topic;

    public JavaRecipes(String namesrv, String topic) throws Exception {
        WarmUp.run();
        this.topic = topic;
        producer = new DefaultMQProducer("producers-" + topic);
        producer.setNamesrvAddr(namesrv);
        // The default of 3 s is too short for a busy machine.
        producer.setSendMsgTimeout(60_000);
        producer.start();
    }

    // BEGIN docs/guide/named-messages.md
    void orderPlaced(String orderId, Instant placedAt) throws Exception {
        long dueMs = placedAt.plus(Duration.ofMinutes(30)).toEpochMilli();
        Message message = new Message(topic, ("close " + orderId).getBytes(UTF_8));
        message.putUserProperty("__STARTDELIVERTIME", Long.toString(dueMs));
        message.putUserProperty("SCHEDULE_NAME", "payment-timeout:" + orderId);
        send(message);
    }

    boolean orderPaid(String orderId) throws Exception {
        Message message = new Message(topic, "cancel".getBytes(UTF_8));
        message.putUserProperty("SCHEDULE_NAME", "payment-timeout:" + orderId);
        message.putUserProperty("SCHEDULE_MODE", "cancel");
        return send(message);
    }

    void heartbeat(String deviceId, Instant seenAt) throws Exception {
        long dueMs = seenAt.plusSeconds(90).toEpochMilli();
        Message message = new Message(topic, ("offline " + deviceId).getBytes(UTF_8));
        message.putUserProperty("__STARTDELIVERTIME", Long.toString(dueMs));
        message.putUserProperty("SCHEDULE_NAME", "offline:" + deviceId);
        send(message);
    }

    void rideBooked(String rideId, Instant pickupAt) throws Exception {
        long dueMs = pickupAt.minus(Duration.ofMinutes(5)).toEpochMilli();
        Message message = new Message(topic, ("remind " + rideId).getBytes(UTF_8));
        message.putUserProperty("__STARTDELIVERTIME", Long.toString(dueMs));
        message.putUserProperty("SCHEDULE_NAME", "reminder:" + rideId);
        message.putUserProperty("SCHEDULE_EXPIRE_MS", "120000");
        send(message);
    }

    /** Returns false if a cancel was too late. Retries for 45 s, which outlasts a takeover. */
    boolean send(Message message) throws Exception {
        long deadlineMs = System.currentTimeMillis() + 45_000;
        String mode = message.getUserProperty("SCHEDULE_MODE");
        boolean needsDueTime = !"cancel".equals(mode) && !"repeat".equals(mode);
        Object dueMs = message.getUserProperty("__STARTDELIVERTIME");
        if (dueMs == null && needsDueTime) throw new IllegalArgumentException("set __STARTDELIVERTIME");
        for (long backoffMs = 1_000; ; backoffMs = Math.min(2 * backoffMs, 4_000)) {
            Exception failure;
            try {
                SendStatus status = producer.send(message).getSendStatus();
                if (status == SendStatus.SEND_OK) return true;
                failure = new IllegalStateException("unconfirmed: " + status);
                // The message is held. Once it is due, every further attempt would arrive too.
                if (needsDueTime) deadlineMs = Math.min(deadlineMs, Long.parseLong(dueMs.toString()) - 5_000);
            } catch (MQBrokerException | MQClientException | RemotingException | IllegalStateException e) {
                int code = responseCode(e);
                if (code == 604) return false;
                if (code == 13 || code == 16) throw e;
                failure = e;
            }
            long leftMs = deadlineMs - System.currentTimeMillis();
            if (leftMs <= 0) throw failure;
            Thread.sleep(Math.min(leftMs, (long) (backoffMs * (0.5 + Math.random() / 2))));
        }
    }

    static int responseCode(Throwable e) {
        if (e instanceof MQBrokerException) return ((MQBrokerException) e).getResponseCode();
        return e instanceof MQClientException ? ((MQClientException) e).getResponseCode() : -1;
    }
    // END docs/guide/named-messages.md

    /** Registers a series. Repeating that is safe, so it retries until the result is confirmed. */
    void startPolling(String feedId) throws Exception {
        Message message = new Message(topic, ("poll " + feedId).getBytes(UTF_8));
        message.putUserProperty("SCHEDULE_NAME", "poll:" + feedId);
        message.putUserProperty("SCHEDULE_MODE", "repeat");
        message.putUserProperty("SCHEDULE_REPEAT", "*/2 * * * * ?");
        message.putUserProperty("SCHEDULE_ZONE", "Asia/Shanghai");
        send(message);
    }

    void stopPolling(String feedId) throws Exception {
        Message message = new Message(topic, "cancel".getBytes(UTF_8));
        message.putUserProperty("SCHEDULE_NAME", "poll:" + feedId);
        message.putUserProperty("SCHEDULE_MODE", "cancel");
        send(message);
    }

    void sendWithoutDueTime(String body) throws Exception {
        send(new Message(topic, body.getBytes(UTF_8)));
    }
}
