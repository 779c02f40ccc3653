package driver;

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.consumer.PullResult;
import org.apache.rocketmq.client.consumer.PullStatus;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/** Reads topics of one broker to their end, with one pull consumer per name server address. */
final class Readers {
    private static final String GROUP = "readers";
    private static final int MESSAGES_PER_PULL = 32;

    private final Map<String, DefaultMQPullConsumer> started = new ConcurrentHashMap<>();

    /** Replies the messages, and as {@code next} the {@code from} of the following call. */
    Map<String, Object> read(Request request) throws Exception {
        DefaultMQPullConsumer consumer = of(request);
        Request from = new Request(request.map("from"));
        Map<String, Object> next = new LinkedHashMap<>(request.map("from"));
        List<Object> messages = new ArrayList<>();
        for (MessageQueue queue : consumer.fetchSubscribeMessageQueues(request.text("topic"))) {
            String id = String.valueOf(queue.getQueueId());
            next.put(id, readQueue(consumer, queue, from.number(id, 0), messages));
        }
        Map<String, Object> reply = Driver.ok();
        reply.put("messages", messages);
        reply.put("next", next);
        return reply;
    }

    void stop(Request request) {
        DefaultMQPullConsumer consumer = started.remove(request.text("namesrv"));
        if (consumer != null) {
            consumer.shutdown();
        }
    }

    /** Returns the offset at which to continue. */
    private static long readQueue(DefaultMQPullConsumer consumer, MessageQueue queue, long from, List<Object> messages)
        throws Exception {
        long offset = from;
        while (true) {
            PullResult result = consumer.pull(queue, "*", offset, MESSAGES_PER_PULL);
            if (result.getPullStatus() == PullStatus.FOUND) {
                result.getMsgFoundList().forEach(message -> messages.add(describe(message)));
            }
            if (result.getNextBeginOffset() <= offset) {
                return offset;
            }
            offset = result.getNextBeginOffset();
        }
    }

    /** Shorter than {@link Messages#describe}, because a topic has thousands. */
    private static Map<String, Object> describe(MessageExt message) {
        Map<String, Object> map = new LinkedHashMap<>();
        map.put("queue", message.getQueueId());
        map.put("offset", message.getQueueOffset());
        map.put("bornMs", message.getBornTimestamp());
        map.put("storedMs", message.getStoreTimestamp());
        map.put("body", new String(message.getBody(), StandardCharsets.UTF_8));
        // The marks that a broker's own timer and its delay levels leave. A transaction has a REAL_TOPIC too.
        boolean hasLevelMark = message.getProperty("REAL_TOPIC") != null && message.getProperty("PGROUP") == null;
        map.put("delayedByBroker", message.getProperty("TIMER_ENQUEUE_MS") != null || hasLevelMark);
        return map;
    }

    private synchronized DefaultMQPullConsumer of(Request request) throws Exception {
        String namesrv = request.text("namesrv");
        DefaultMQPullConsumer consumer = started.get(namesrv);
        if (consumer == null) {
            consumer = new DefaultMQPullConsumer(GROUP, Signed.hook(request));
            consumer.setNamesrvAddr(namesrv);
            consumer.setInstanceName("reader-" + System.nanoTime());
            consumer.setVipChannelEnabled(false);
            consumer.start();
            started.put(namesrv, consumer);
        }
        return consumer;
    }
}
