package driver;

import java.lang.reflect.InvocationTargetException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;

import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageClientIDSetter;

/** The producers of this process, by name, and every way they send. */
final class Producers {
    private final Map<String, DefaultMQProducer> started = new ConcurrentHashMap<>();
    private final Map<String, Load> loads = new ConcurrentHashMap<>();

    Map<String, Object> start(Request request) throws Exception {
        String name = request.text("name");
        DefaultMQProducer producer = create(request, request.text("group", "producers-" + name));
        producer.setNamesrvAddr(request.text("namesrv"));
        // Clients of one process that share an instance name share one connection to one name server: a producer
        // pointed at the proxy would quietly go direct.
        producer.setInstanceName("producer-" + name + "-" + System.nanoTime());
        producer.setRetryTimesWhenSendFailed((int) request.number("retries", 0));
        producer.setRetryTimesWhenSendAsyncFailed((int) request.number("retries", 0));
        producer.setSendMsgTimeout(Timeouts.apply(producer, request));
        if (request.has("vip")) {
            producer.setVipChannelEnabled(request.flag("vip", false));
        }
        if (request.has("createTopicKey")) {
            producer.setCreateTopicKey(request.text("createTopicKey"));
        }
        if (request.has("routePollMs")) {
            producer.setPollNameServerInterval((int) request.number("routePollMs"));
        }
        if (request.has("heartbeatMs")) {
            producer.setHeartbeatBrokerInterval((int) request.number("heartbeatMs"));
        }
        if (request.has("autoBatch")) {
            DefaultMQProducer.class.getMethod("setAutoBatch", boolean.class).invoke(producer, true);
        }
        producer.start();
        started.put(name, producer);
        return Driver.ok();
    }

    private static DefaultMQProducer create(Request request, String group) {
        if (!request.flag("transactions", false)) {
            return new DefaultMQProducer(group, Signed.hook(request));
        }
        TransactionMQProducer producer = new TransactionMQProducer(group, Signed.hook(request));
        producer.setTransactionListener(new Transactions());
        return producer;
    }

    /** By name: clients have it since 5.3.2. */
    Map<String, Object> recall(Request request) throws Exception {
        try {
            Object key = DefaultMQProducer.class.getMethod("recallMessage", String.class, String.class)
                .invoke(producer(request), request.text("topic"), request.text("handle"));
            Map<String, Object> reply = Driver.ok();
            reply.put("uniqKey", key);
            return reply;
        } catch (InvocationTargetException failure) {
            return Driver.failed(failure.getCause());
        }
    }

    Map<String, Object> stop(Request request) {
        Load load = loads.remove(request.text("name"));
        if (load != null) {
            load.abandon();
        }
        DefaultMQProducer producer = started.remove(request.text("name"));
        if (producer != null) {
            producer.shutdown();
        }
        return Driver.ok();
    }

    Map<String, Object> startLoad(Request request) {
        loads.put(request.text("producer"), new Load(producer(request), request));
        return Driver.ok();
    }

    Map<String, Object> stopLoad(Request request) throws InterruptedException {
        Map<String, Object> reply = loads.get(request.text("producer")).stop();
        loads.remove(request.text("producer"));
        return reply;
    }

    private DefaultMQProducer producer(Request request) {
        DefaultMQProducer producer = started.get(request.text("producer"));
        if (producer == null) {
            throw new IllegalArgumentException("no such producer: " + request.text("producer"));
        }
        return producer;
    }

    /** The result, or null for an asynchronous send or a request, whose result goes to {@code later}. */
    Map<String, Object> send(Request request, Consumer<Map<String, Object>> later) throws Exception {
        DefaultMQProducer producer = producer(request);
        if (request.has("batch")) {
            return sendBatch(producer, request);
        }
        Message message = Messages.fromRequest(request);
        Sending sending = new Sending(message);
        try {
            switch (request.text("mode", "sync")) {
                case "transaction":
                    // The second one is another transaction, of the same object.
                    for (int more = (int) request.number("times", 1); more > 1; more--) {
                        producer.sendMessageInTransaction(message, new Transactions.Ends(request));
                    }
                    return sending.succeeded(producer.sendMessageInTransaction(message, new Transactions.Ends(request)));
                case "sync":
                    return sending.succeeded(producer.send(message));
                case "selector":
                    return sending.succeeded(
                        producer.send(message, (queues, each, key) -> queues.get(choose(queues, key)), request.number("key")));
                case "oneway":
                    producer.sendOneway(message);
                    return sending.succeeded(null);
                case "async":
                    producer.send(message, sending.callback(later));
                    return null;
                case "request":
                    long timeoutMs = request.number("timeoutMs");
                    // It waits for the reply, which a command after this one may have to send.
                    new Thread(() -> later.accept(sending.request(producer, timeoutMs))).start();
                    return null;
                default:
                    throw new IllegalArgumentException("no such mode: " + request.text("mode"));
            }
        } catch (Throwable failure) {
            return sending.failed(failure);
        }
    }

    private static Map<String, Object> sendBatch(DefaultMQProducer producer, Request request) throws Exception {
        List<Message> batch = new ArrayList<>();
        for (Request each : request.all("batch")) {
            batch.add(Messages.fromRequest(each));
        }
        Sending sending = new Sending(batch.get(0));
        try {
            return sending.succeeded(producer.send(batch));
        } catch (Throwable failure) {
            return sending.failed(failure);
        }
    }

    private static int choose(List<?> queues, Object key) {
        return Math.floorMod((Long) key, queues.size());
    }

    /** One send: its moments, and its outcome as a reply. */
    private static final class Sending {
        private final Message message;
        private final long sentMs = System.currentTimeMillis();

        Sending(Message message) {
            this.message = message;
        }

        SendCallback callback(Consumer<Map<String, Object>> later) {
            return new SendCallback() {
                @Override
                public void onSuccess(SendResult result) {
                    later.accept(succeeded(result));
                }

                @Override
                public void onException(Throwable failure) {
                    later.accept(failed(failure));
                }
            };
        }

        /** By name: clients have it since 4.6.0. */
        Map<String, Object> request(DefaultMQProducer producer, long timeoutMs) {
            try {
                Object reply = DefaultMQProducer.class.getMethod("request", Message.class, long.class)
                    .invoke(producer, message, timeoutMs);
                Map<String, Object> map = succeeded(null);
                map.put("reply", new String(((Message) reply).getBody(), StandardCharsets.UTF_8));
                return map;
            } catch (InvocationTargetException failure) {
                return failed(failure.getCause());
            } catch (ReflectiveOperationException missing) {
                return failed(missing);
            }
        }

        Map<String, Object> succeeded(SendResult result) {
            Map<String, Object> map = stamped(Driver.ok());
            if (result != null) {
                map.put("sendStatus", result.getSendStatus());
                map.put("acknowledged", result.getSendStatus() == SendStatus.SEND_OK);
                map.put("msgId", result.getMsgId());
                map.put("offsetMsgId", result.getOffsetMsgId());
                // Of a batch there are several.
                map.put("offsetId", Messages.decodeOffsetId(String.valueOf(result.getOffsetMsgId()).split(",")[0]));
                map.put("recallHandle", recallHandle(result));
                map.put("brokerName", result.getMessageQueue().getBrokerName());
                map.put("queueId", result.getMessageQueue().getQueueId());
                map.put("queueOffset", result.getQueueOffset());
                map.put("regionId", result.getRegionId());
                map.put("traceOn", result.isTraceOn());
            }
            return map;
        }

        /** By name: results have it since 5.3.2. */
        private static Object recallHandle(SendResult result) {
            try {
                return SendResult.class.getMethod("getRecallHandle").invoke(result);
            } catch (ReflectiveOperationException missing) {
                return null;
            }
        }

        Map<String, Object> failed(Throwable failure) {
            return stamped(Driver.failed(failure));
        }

        private Map<String, Object> stamped(Map<String, Object> map) {
            long answeredMs = System.currentTimeMillis();
            map.put("uniqKey", MessageClientIDSetter.getUniqID(message));
            map.put("sentMs", sentMs);
            map.put("answeredMs", answeredMs);
            map.put("elapsedMs", answeredMs - sentMs);
            return map;
        }
    }
}
