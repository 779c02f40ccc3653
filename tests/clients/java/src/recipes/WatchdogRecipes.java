package recipes;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Instant;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;

/** Runs {@link Watchdog} on a manual clock. The test decides when it gets a delivered message, and gets it again. */
public final class WatchdogRecipes {
    private final JavaRecipes recipes;
    private final Map<String, CompletableFuture<MessageExt>> firstByBody = new ConcurrentHashMap<>();
    private final List<String> reported = new ArrayList<>();
    private long nowMs;
    private Watchdog watchdog;

    public WatchdogRecipes(String namesrv, String topic) throws Exception {
        recipes = new JavaRecipes(namesrv, topic);
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer("consumers-" + topic);
        consumer.setNamesrvAddr(namesrv);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(message -> first(new String(message.getBody(), UTF_8)).complete(message));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
    }

    /** Starts the service with no state. Every call of the runner has an id. */
    synchronized void start(String unusedId) {
        watchdog = new Watchdog(() -> nowMs, reported::add);
    }

    synchronized void heartbeat(String deviceId, Instant now) throws Exception {
        nowMs = now.toEpochMilli();
        recipes.heartbeat(deviceId, now);
        watchdog.confirmed(deviceId, now);
    }

    /** Consumes the first message of the device. Returns the status and the devices that it reports. */
    synchronized String consume(String deviceId, Instant now) throws Exception {
        nowMs = now.toEpochMilli();
        reported.clear();
        MessageExt message = first("offline " + deviceId).get(2, TimeUnit.MINUTES);
        ConsumeConcurrentlyStatus status = watchdog.consumeMessage(Collections.singletonList(message), null);
        return status + " " + reported;
    }

    private CompletableFuture<MessageExt> first(String body) {
        return firstByBody.computeIfAbsent(body, key -> new CompletableFuture<>());
    }
}
