package example.shop;

import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.springframework.messaging.Message;
import org.springframework.messaging.MessagingException;
import org.springframework.stereotype.Component;

/** Sends a named message until the proxy confirms it. Its name makes a repetition safe. */
@Component
public class NamedSender {
    /** Outlasts a takeover by another proxy. */
    private static final long RETRY_MS = 45_000;
    /** Once a held message is due, every further attempt would arrive too. */
    private static final long DUE_MARGIN_MS = 5_000;
    private static final long FIRST_BACKOFF_MS = 1_000;
    private static final long MAX_BACKOFF_MS = 4_000;
    private static final int MESSAGE_ILLEGAL = 13;
    private static final int NO_PERMISSION = 16;
    private static final int TOO_LATE = 604;

    private final RocketMQTemplate template;

    public NamedSender(RocketMQTemplate template) {
        this.template = template;
    }

    /** Returns false if a cancel was too late. */
    public boolean send(String topic, Message<?> message) throws InterruptedException {
        long deadlineMs = System.currentTimeMillis() + RETRY_MS;
        Long dueMs = message.getHeaders().get("__STARTDELIVERTIME", Long.class);
        if (dueMs == null && !message.getHeaders().containsKey("SCHEDULE_MODE")) {
            throw new IllegalArgumentException("set __STARTDELIVERTIME");
        }
        for (long backoffMs = FIRST_BACKOFF_MS; ; backoffMs = Math.min(2 * backoffMs, MAX_BACKOFF_MS)) {
            RuntimeException failure;
            try {
                SendStatus status = template.syncSend(topic, message).getSendStatus();
                if (status == SendStatus.SEND_OK) return true;
                failure = new IllegalStateException("unconfirmed: " + status);
                if (dueMs != null) deadlineMs = Math.min(deadlineMs, dueMs - DUE_MARGIN_MS);
            } catch (MessagingException e) {
                int code = responseCode(e.getCause());
                if (code == TOO_LATE) return false;
                if (code == MESSAGE_ILLEGAL || code == NO_PERMISSION) throw e;
                failure = e;
            }
            long leftMs = deadlineMs - System.currentTimeMillis();
            if (leftMs <= 0) throw failure;
            // The random part keeps many senders from retrying together.
            Thread.sleep(Math.min(leftMs, (long) (backoffMs * (0.5 + Math.random() / 2))));
        }
    }

    private static int responseCode(Throwable cause) {
        if (cause instanceof MQBrokerException e) return e.getResponseCode();
        return cause instanceof MQClientException e ? e.getResponseCode() : -1;
    }
}
