package example.shop;

import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.remoting.exception.RemotingException;

/** Sends a named message until the proxy confirms it. Its name makes a repetition safe. */
public final class NamedSender {
    /** What has become of the message that a cancel names. Any other request gives UNKNOWN. */
    public enum Outcome { CANCELLED, DELIVERED, UNKNOWN }

    /** Outlasts a takeover by another proxy. */
    private static final long RETRY_MS = 45_000;
    private static final int MESSAGE_ILLEGAL = 13;
    private static final int NO_PERMISSION = 16;
    private static final int TOO_LATE = 604;
    private static final long CANCELLED_OFFSET = -101;
    private static final long DELIVERED_OFFSET = -102;

    private final DefaultMQProducer producer;

    public NamedSender(DefaultMQProducer producer) {
        this.producer = producer;
    }

    public Outcome send(Message message) throws Exception {
        long deadlineMs = System.currentTimeMillis() + RETRY_MS;
        String mode = message.getUserProperty("SCHEDULE_MODE");
        boolean needsDueTime = !"cancel".equals(mode) && !"repeat".equals(mode);
        String dueMs = message.getUserProperty("__STARTDELIVERTIME");
        if (dueMs == null && needsDueTime) throw new IllegalArgumentException("set __STARTDELIVERTIME");
        for (long backoffMs = 1_000; ; backoffMs = Math.min(2 * backoffMs, 4_000)) {
            Exception failure;
            try {
                SendResult result = producer.send(message);
                SendStatus status = result.getSendStatus();
                if (status == SendStatus.SEND_OK) return outcome(result.getQueueOffset());
                failure = new IllegalStateException("unconfirmed: " + status);
                // The message is held. Once it is due, every further attempt would arrive too.
                if (needsDueTime) deadlineMs = Math.min(deadlineMs, Long.parseLong(dueMs) - 5_000);
            } catch (MQBrokerException | MQClientException | RemotingException | IllegalStateException e) {
                int code = responseCode(e);
                if (code == TOO_LATE) return Outcome.UNKNOWN;
                if (code == MESSAGE_ILLEGAL || code == NO_PERMISSION) throw e;
                failure = e;
            }
            long leftMs = deadlineMs - System.currentTimeMillis();
            if (leftMs <= 0) throw failure;
            Thread.sleep(Math.min(leftMs, (long) (backoffMs * (0.5 + Math.random() / 2))));
        }
    }

    private static Outcome outcome(long queueOffset) {
        if (queueOffset == CANCELLED_OFFSET) return Outcome.CANCELLED;
        return queueOffset == DELIVERED_OFFSET ? Outcome.DELIVERED : Outcome.UNKNOWN;
    }

    private static int responseCode(Exception e) {
        if (e instanceof MQBrokerException) return ((MQBrokerException) e).getResponseCode();
        return e instanceof MQClientException ? ((MQClientException) e).getResponseCode() : -1;
    }
}
