package recipes;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Instant;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import java.util.function.LongSupplier;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyContext;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.common.message.MessageExt;

// BEGIN docs/guide/named-messages.md
class Watchdog implements MessageListenerConcurrently {
    private final LongSupplier clock;
    private final Consumer<String> reportOffline;
    private final Map<String, Long> lastSeenMs = new HashMap<>();
    private long lastConfirmedMs;
    private long healthySinceMs;

    Watchdog(LongSupplier clock, Consumer<String> reportOffline) {
        this.clock = clock;
        this.reportOffline = reportOffline;
    }

    /** Call this after heartbeat(deviceId, seenAt) has returned. */
    synchronized void confirmed(String deviceId, Instant seenAt) {
        if (isOutage()) healthySinceMs = clock.getAsLong();
        lastConfirmedMs = clock.getAsLong();
        lastSeenMs.put(deviceId, seenAt.toEpochMilli());
    }

    private boolean isOutage() {
        return clock.getAsLong() - lastConfirmedMs > 30_000;
    }

    @Override
    public synchronized ConsumeConcurrentlyStatus consumeMessage(
            List<MessageExt> messages, ConsumeConcurrentlyContext context) {
        for (MessageExt message : messages) {
            String deviceId = new String(message.getBody(), UTF_8).substring("offline ".length());
            long seenMs = Long.parseLong(message.getUserProperty("__STARTDELIVERTIME")) - 90_000;
            // A later heartbeat has its own message.
            if (lastSeenMs.getOrDefault(deviceId, 0L) > seenMs) continue;
            // Silence counts only while heartbeats get through.
            if (isOutage() || clock.getAsLong() - healthySinceMs < 90_000) {
                return ConsumeConcurrentlyStatus.RECONSUME_LATER;
            }
            reportOffline.accept(deviceId);
        }
        return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
    }
}
// END docs/guide/named-messages.md
