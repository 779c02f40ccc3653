import java.util.List;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** The driver for the newest Java remoting client; see tests/clients/README.md. */
public final class Main implements TransactionListener {
    public static void main(String[] args) throws Exception {
        String namesrv = args[0];
        String topic = args[1];
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer("consumers-" + topic);
        consumer.setNamesrvAddr(namesrv);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(message -> Case.received(message.getBody()));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        TransactionMQProducer producer = new TransactionMQProducer("producers-" + topic);
        producer.setNamesrvAddr(namesrv);
        producer.setTransactionListener(new Main());
        // A broker checks back only after a heartbeat.
        producer.setHeartbeatBrokerInterval(500);
        producer.start();

        Case.run(args, it -> {
            Message message = new Message(topic, Case.bytes(it.body));
            switch (it.property) {
                case "none": break;
                case "DELAY": message.setDelayTimeLevel((int) it.value); break;
                case "TIMER_DELAY_SEC": message.setDelayTimeSec(it.value); break;
                case "TIMER_DELAY_MS": message.setDelayTimeMs(it.value); break;
                case "TIMER_DELIVER_MS": message.setDeliverTimeMs(it.value); break;
                default: message.putUserProperty(it.property, Long.toString(it.value));
            }
            it.userProperties.forEach(message::putUserProperty);
            switch (it.mode) {
                case "send": producer.send(message); break;
                case "batch": producer.send(List.of(message, new Message(topic, Case.bytes("beside " + it.body)))); break;
                case "commit": producer.sendMessageInTransaction(message, LocalTransactionState.COMMIT_MESSAGE); break;
                case "rollback": producer.sendMessageInTransaction(message, LocalTransactionState.ROLLBACK_MESSAGE); break;
                case "check": producer.sendMessageInTransaction(message, LocalTransactionState.UNKNOW); break;
                default: throw new IllegalArgumentException(it.mode);
            }
        });
    }

    @Override
    public LocalTransactionState executeLocalTransaction(Message message, Object state) {
        return (LocalTransactionState) state;
    }

    @Override
    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        return Case.awaitsCheck(message.getBody()) ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.UNKNOW;
    }
}
