package driver;

import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;

import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.RPCHook;

/** The push consumers of this process, by name; each message they get becomes one event. */
final class Consumers {
    private static final long ASSIGNED_WITHIN_MS = 120_000;

    private final Map<String, DefaultMQPushConsumer> started = new ConcurrentHashMap<>();
    private final Consumer<Map<String, Object>> events;

    Consumers(Consumer<Map<String, Object>> events) {
        this.events = events;
    }

    /**
     * Answers once queues are assigned, so that what is sent from then on is seen without the wait for a rebalance; at once
     * for a topic that is still to come.
     */
    Map<String, Object> start(Request request) throws Exception {
        String name = request.text("name");
        String topic = request.text("topic");
        DefaultMQPushConsumer consumer =
            create(name, request.text("group", "consumers-" + name), request.text("namesrv"), Signed.hook(request));
        Timeouts.set(consumer, Timeouts.DEFAULT_MS);
        if (request.has("vip")) {
            consumer.setVipChannelEnabled(request.flag("vip", false));
        }
        if (request.has("heartbeatMs")) {
            consumer.setHeartbeatBrokerInterval((int) request.number("heartbeatMs"));
        }
        if (request.has("routePollMs")) {
            consumer.setPollNameServerInterval((int) request.number("routePollMs"));
        }
        if (request.has("namespace")) {
            // By name: 4.3.0 does not have it.
            ClientConfig.class.getMethod("setNamespace", String.class).invoke(consumer, request.text("namespace"));
        }
        if (request.flag("broadcast", false)) {
            // By name: the enum is in another package since 5.1.
            Class<?> model = consumer.getMessageModel().getClass();
            Object broadcasting = model.getField("BROADCASTING").get(null);
            DefaultMQPushConsumer.class.getMethod("setMessageModel", model).invoke(consumer, broadcasting);
        }
        boolean fails = request.has("maxRetries");
        if (fails) {
            consumer.setMaxReconsumeTimes((int) request.number("maxRetries"));
        }
        if (request.has("sql")) {
            consumer.subscribe(topic, MessageSelector.bySql(request.text("sql")));
        } else {
            consumer.subscribe(topic, request.text("expression", "*"));
        }
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            emit(name, messages);
            return fails ? ConsumeConcurrentlyStatus.RECONSUME_LATER : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        started.put(name, consumer);
        Map<String, Object> reply = Driver.ok();
        if (request.flag("await", true)) {
            reply.put("queues", awaitAssignment(consumer, topic));
        }
        if (request.has("timeoutMs")) {
            // Not before, because a timeout fails the start. The running client has a copy of the settings.
            Object client = consumer.getDefaultMQPushConsumerImpl().getmQClientFactory();
            Timeouts.apply((ClientConfig) client.getClass().getMethod("getClientConfig").invoke(client), request);
        }
        return reply;
    }

    Map<String, Object> stop(Request request) {
        DefaultMQPushConsumer consumer = started.remove(request.text("name"));
        if (consumer != null) {
            consumer.shutdown();
        }
        return Driver.ok();
    }

    static DefaultMQPushConsumer create(String name, String group, String namesrv) {
        return create(name, group, namesrv, Signed.hook());
    }

    private static DefaultMQPushConsumer create(String name, String group, String namesrv, RPCHook hook) {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group, hook, new AllocateMessageQueueAveragely());
        consumer.setNamesrvAddr(namesrv);
        consumer.setInstanceName("consumer-" + name + "-" + System.nanoTime());
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setConsumeThreadMin(2);
        consumer.setConsumeThreadMax(2);
        return consumer;
    }

    static long awaitAssignment(DefaultMQPushConsumer consumer, String topic) throws InterruptedException {
        long deadline = System.nanoTime() + ASSIGNED_WITHIN_MS * 1_000_000;
        while (true) {
            long queues = consumer.getDefaultMQPushConsumerImpl().getRebalanceImpl().getProcessQueueTable().keySet().stream()
                .filter(queue -> queue.getTopic().equals(topic)).count();
            if (queues > 0) {
                return queues;
            }
            if (System.nanoTime() > deadline) {
                throw new IllegalStateException("no queue of " + topic + " assigned within " + ASSIGNED_WITHIN_MS + " ms");
            }
            Thread.sleep(10);
        }
    }

    private void emit(String name, List<MessageExt> messages) {
        long arrivedMs = System.currentTimeMillis();
        for (MessageExt message : messages) {
            Map<String, Object> event = new LinkedHashMap<>();
            event.put("event", "message");
            event.put("consumer", name);
            event.put("arrivedMs", arrivedMs);
            try {
                event.putAll(Messages.describe(message));
            } catch (Exception failure) {
                event.putAll(Driver.failed(failure));
            }
            events.accept(event);
        }
    }
}
