import com.aliyun.openservices.ons.api.Action;
import com.aliyun.openservices.ons.api.Consumer;
import com.aliyun.openservices.ons.api.Message;
import com.aliyun.openservices.ons.api.ONSFactory;
import com.aliyun.openservices.ons.api.Producer;
import com.aliyun.openservices.ons.api.PropertyKeyConst;
import com.aliyun.openservices.ons.api.transaction.TransactionProducer;
import com.aliyun.openservices.ons.api.transaction.TransactionStatus;
import com.aliyun.openservices.shade.com.alibaba.rocketmq.client.producer.DefaultMQProducer;
import java.lang.reflect.Field;
import java.util.Properties;

/** The driver for the ONS SDK; see tests/clients/README.md. */
public final class Main {
    public static void main(String[] args) throws Exception {
        String namesrv = args[0];
        String topic = args[1];
        Consumer consumer = ONSFactory.createConsumer(settings(namesrv, "GID_consumers_" + topic));
        consumer.subscribe(topic, "*", (message, context) -> {
            Case.received(message.getBody());
            return Action.CommitMessage;
        });
        consumer.start();
        Producer producer = ONSFactory.createProducer(settings(namesrv, "GID_producers_" + topic));
        producer.start();
        TransactionProducer transactions = ONSFactory.createTransactionProducer(
            settings(namesrv, "GID_transactions_" + topic),
            message -> Case.awaitsCheck(message.getBody()) ? TransactionStatus.CommitTransaction : TransactionStatus.Unknow);
        shortenHeartbeat(transactions);
        transactions.start();

        Case.run(args, it -> {
            Message message = new Message(topic, "tag", Case.bytes(it.body));
            if (it.property.equals("__STARTDELIVERTIME")) {
                message.setStartDeliverTime(it.value);
            } else if (!it.property.equals("none")) {
                message.putUserProperties(it.property, Long.toString(it.value));
            }
            it.userProperties.forEach(message::putUserProperties);
            switch (it.mode) {
                case "send": producer.send(message); break;
                case "commit": transactions.send(message, (half, arg) -> TransactionStatus.CommitTransaction, null); break;
                case "rollback": transactions.send(message, (half, arg) -> TransactionStatus.RollbackTransaction, null); break;
                case "check": transactions.send(message, (half, arg) -> TransactionStatus.Unknow, null); break;
                default: throw new IllegalArgumentException(it.mode);
            }
        });
    }

    private static Properties settings(String namesrv, String group) {
        Properties settings = new Properties();
        // Without this address, the SDK asks Alibaba Cloud for one.
        settings.put(PropertyKeyConst.NAMESRV_ADDR, namesrv);
        settings.put(PropertyKeyConst.MsgTraceSwitch, "false");
        settings.put(PropertyKeyConst.GROUP_ID, group);
        // The SDK requires keys. A cluster without ACL ignores them.
        settings.put(PropertyKeyConst.AccessKey, "unused");
        settings.put(PropertyKeyConst.SecretKey, "unused");
        return settings;
    }

    /** A broker checks back only after a heartbeat, and the SDK has no setting for the 30 s interval. */
    private static void shortenHeartbeat(TransactionProducer producer) throws ReflectiveOperationException {
        Field inner = producer.getClass().getDeclaredField("transactionMQProducer");
        inner.setAccessible(true);
        ((DefaultMQProducer) inner.get(producer)).setHeartbeatBrokerInterval(500);
    }
}
