import java.net.InetAddress;
import java.net.UnknownHostException;
import java.nio.charset.StandardCharsets;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;

/** Sends and consumes at the default settings, like tests/clients/go/application.go. Arguments: name servers, topic. */
public final class Application {
    public static void main(String[] arguments) throws Exception {
        String topic = arguments[1];
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer("consumers-" + topic);
        consumer.setNamesrvAddr(arguments[0]);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(it -> System.out.println("consumed " + it.getKeys() + " " + it.getStoreTimestamp()));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        DefaultMQProducer producer = new DefaultMQProducer("producers-" + topic);
        producer.setNamesrvAddr(arguments[0]);
        producer.start();
        for (int number = 0; ; number++) {
            String key = "java-delayed-" + number;
            Message message = new Message(topic, "", key, key.getBytes(StandardCharsets.UTF_8));
            message.getProperties().put("TIMER_DELAY_MS", "2000");
            long start = System.currentTimeMillis();
            boolean confirmed = false;
            try {
                confirmed = producer.send(message).getSendStatus() == SendStatus.SEND_OK;
            } catch (Exception e) {
                System.out.println("error " + key + " " + e.toString().replace('\n', ' '));
            }
            System.out.println("request delayed " + key + " " + start + " " + System.currentTimeMillis() + " " + confirmed);
            resolve(arguments[0]);
            Thread.sleep(200);
        }
    }

    /** Keeps the names in the caches of DNS and the JVM, as the other clients of a busy cluster do. */
    private static void resolve(String nameServers) {
        for (String address : nameServers.split(";")) {
            try {
                InetAddress.getByName(address.split(":")[0]);
            } catch (UnknownHostException e) {
                System.out.println("unresolved " + address);
            }
        }
    }
}
