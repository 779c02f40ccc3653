package operations;

import static java.nio.charset.StandardCharsets.UTF_8;

import driver.WarmUp;
import java.io.IOException;
import java.io.InputStream;
import java.lang.reflect.Field;
import java.net.ConnectException;
import java.net.HttpURLConnection;
import java.net.SocketTimeoutException;
import java.net.URI;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * A stock producer at its default settings, which makes each kind of request five times a second. It prints one line for
 * each: {@code request KIND KEY START_MS END_MS CONFIRMED}.
 *
 * <p>It also consumes the topic in a group of its own, and prints {@code consumed KEY STORED_MS NOW_MS}. With proxies,
 * it prints the producer's current name server as {@code namesrv ADDRESS}.
 *
 * <p>Arguments: its name, the topic, the name servers, and for proxies their admin addresses and a token. Without those, it
 * sends with a delay level. With the name "busy", it only sends, without pauses. A name with "orderly" consumes in order.
 */
public final class Application {
    private static final long INTERVAL_MS = 200;
    private static final int BUSY_THREADS = 4;
    private static final int HTTP_TIMEOUT_MS = 3000;

    private interface Request {
        boolean make(String key) throws Exception;
    }

    private final DefaultMQProducer producer = new DefaultMQProducer("shop");
    private final String name;
    private final String topic;
    private String[] admins;
    private String token;
    private int admin;

    private Application(String name, String topic) {
        this.name = name;
        this.topic = topic;
    }

    public static void main(String[] arguments) throws Exception {
        WarmUp.run();
        Application application = new Application(arguments[0], arguments[1]);
        application.producer.setNamesrvAddr(arguments[2]);
        application.producer.start();
        if (arguments[0].equals("busy")) {
            for (int thread = 0; thread < BUSY_THREADS; thread++) {
                application.repeat("busy" + thread, 0, key -> application.send(key, "TIMER_DELAY_SEC", "3600"));
            }
            return;
        }
        application.consume(arguments[2]);
        if (arguments.length == 3) {
            application.repeat("direct", key -> application.send(key, "DELAY", "1"));
            return;
        }
        application.admins = arguments[3].split(",");
        application.token = arguments[4];
        application.repeat("plain", key -> {
            System.out.println("namesrv " + application.currentNameServer());
            return application.send(key);
        });
        application.repeat("delayed", key -> application.send(key, "TIMER_DELAY_MS", "2000"));
        application.repeat("named", key -> application.send(key, "TIMER_DELAY_SEC", "3600", "SCHEDULE_NAME", arguments[0]));
        application.repeat("cancel", application::holdAndCancel);
    }

    /** The client has no method for it. */
    private Object currentNameServer() throws ReflectiveOperationException {
        Object client = producer.getDefaultMQProducerImpl().getmQClientFactory().getMQClientAPIImpl().getRemotingClient();
        Field chosen = client.getClass().getDeclaredField("namesrvAddrChoosed");
        chosen.setAccessible(true);
        return ((AtomicReference<?>) chosen.get(client)).get();
    }

    private void consume(String nameServers) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer("consumers-" + name);
        consumer.setNamesrvAddr(nameServers);
        consumer.subscribe(topic, "*");
        if (name.contains("orderly")) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                messages.forEach(Application::report);
                return ConsumeOrderlyStatus.SUCCESS;
            });
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                messages.forEach(Application::report);
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
        }
        consumer.start();
    }

    private static void report(MessageExt message) {
        System.out.println("consumed " + message.getKeys() + " " + message.getStoreTimestamp() + " " + System.currentTimeMillis());
    }

    private void repeat(String kind, Request request) {
        repeat(kind, INTERVAL_MS, request);
    }

    private void repeat(String kind, long intervalMs, Request request) {
        new Thread(() -> {
            for (int number = 0; ; number++) {
                String key = name + "-" + kind + "-" + number;
                long start = System.currentTimeMillis();
                boolean confirmed = false;
                try {
                    confirmed = request.make(key);
                } catch (Exception e) {
                    System.out.println("error " + key + " " + e.toString().replace('\n', ' '));
                }
                long end = System.currentTimeMillis();
                System.out.println("request " + kind + " " + key + " " + start + " " + end + " " + confirmed);
                LockSupport.parkNanos((start + intervalMs - end) * 1_000_000);
            }
        }).start();
    }

    private boolean send(String key, String... properties) throws Exception {
        Message message = new Message(topic, "", key, key.getBytes(UTF_8));
        for (int at = 0; at < properties.length; at += 2) {
            message.getProperties().put(properties[at], properties[at + 1]);
        }
        SendStatus status = producer.send(message).getSendStatus();
        if (status != SendStatus.SEND_OK) {
            System.out.println("error " + key + " " + status);
        }
        return status == SendStatus.SEND_OK;
    }

    /** Moves on to the next proxy after a failure, and at once if it cannot connect. */
    private boolean holdAndCancel(String key) throws Exception {
        if (!send(key, "TIMER_DELAY_SEC", "15")) {
            return false;
        }
        for (int attempt = 1; ; attempt++) {
            int current = admin;
            admin = (admin + 1) % admins.length;
            try {
                boolean confirmed = cancel(admins[current], key);
                admin = confirmed ? current : admin;
                return confirmed;
            } catch (ConnectException e) {
                if (attempt == admins.length) {
                    throw e;
                }
            }
        }
    }

    private boolean cancel(String address, String key) throws IOException {
        URI uri = URI.create("http://" + address + "/api/v1/timers?topic=" + topic + "&key=" + key);
        HttpURLConnection connection = (HttpURLConnection) uri.toURL().openConnection();
        connection.setRequestMethod("DELETE");
        connection.setRequestProperty("Authorization", "Bearer " + token);
        connection.setConnectTimeout(HTTP_TIMEOUT_MS);
        connection.setReadTimeout(HTTP_TIMEOUT_MS);
        try {
            connection.connect();
        } catch (SocketTimeoutException e) {
            throw new ConnectException(e.getMessage());
        }
        try (InputStream in = connection.getResponseCode() == 200 ? connection.getInputStream() : connection.getErrorStream()) {
            String body = in == null ? "" : new String(in.readAllBytes(), UTF_8);
            boolean confirmed = body.contains("\"complete\":true") && body.contains("\"never\"");
            if (!confirmed) {
                System.out.println("error " + key + " " + body);
            }
            return confirmed;
        }
    }
}
