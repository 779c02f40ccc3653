import java.util.List;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.annotation.RocketMQTransactionListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionState;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.annotation.Import;
import org.springframework.messaging.Message;
import org.springframework.messaging.support.MessageBuilder;

/** The driver for RocketMQ-Spring, a Spring Boot application; see tests/clients/README.md. */
@EnableAutoConfiguration
@Import({Main.Listener.class, Main.Transactions.class})
public class Main {
    private static final long TIMEOUT_MS = 30_000;

    public static void main(String[] args) throws Exception {
        String topic = args[1];
        RocketMQTemplate template = SpringApplication.run(Main.class, "--rocketmq.name-server=" + args[0],
            "--rocketmq.producer.group=producers-" + topic, "--rocketmq.producer.send-message-timeout=" + TIMEOUT_MS,
            "--topic=" + topic).getBean(RocketMQTemplate.class);

        Case.run(args, it -> {
            switch (it.mode) {
                case "send": send(template, topic, it); break;
                case "batch":
                    template.syncSend(topic, List.of(withHeader(it), MessageBuilder.withPayload("beside " + it.body).build()), TIMEOUT_MS);
                    break;
                case "commit": commit(template, topic, withHeader(it)); break;
                case "rollback": template.sendMessageInTransaction(topic, withHeader(it), RocketMQLocalTransactionState.ROLLBACK); break;
                case "check":
                    template.sendMessageInTransaction(topic, withHeader(it), RocketMQLocalTransactionState.UNKNOWN);
                    // A broker checks back only after a heartbeat, and the starter has no setting for the 30 s interval.
                    while (!template.getProducer().getDefaultMQProducerImpl().getMqClientFactory().sendHeartbeatToAllBrokerWithLock()) {
                        Thread.sleep(50);
                    }
                    break;
                default: throw new IllegalArgumentException(it.mode);
            }
        });
    }

    private static void commit(RocketMQTemplate template, String topic, Message<String> message) throws Exception {
        try {
            template.sendMessageInTransaction(topic, message, RocketMQLocalTransactionState.COMMIT);
        } catch (NoSuchMethodError before21) {
            RocketMQTemplate.class.getMethod("sendMessageInTransaction", String.class, String.class, Message.class, Object.class)
                .invoke(template, null, topic, message, RocketMQLocalTransactionState.COMMIT);
        }
    }

    private static void send(RocketMQTemplate template, String topic, Case it) {
        switch (it.property) {
            case "DELAY": template.syncSend(topic, MessageBuilder.withPayload(it.body).build(), TIMEOUT_MS, (int) it.value); break;
            case "TIMER_DELAY_SEC": template.syncSendDelayTimeSeconds(topic, it.body, it.value); break;
            case "TIMER_DELAY_MS": template.syncSendDelayTimeMills(topic, it.body, it.value); break;
            case "TIMER_DELIVER_MS": template.syncSendDeliverTimeMills(topic, it.body, it.value); break;
            default: template.syncSend(topic, withHeader(it));
        }
    }

    private static Message<String> withHeader(Case it) {
        MessageBuilder<String> builder = MessageBuilder.withPayload(it.body).copyHeaders(it.userProperties);
        return (it.property.equals("none") ? builder : builder.setHeader(it.property, it.value)).build();
    }

    @RocketMQMessageListener(topic = "${topic}", consumerGroup = "consumers-${topic}")
    public static class Listener implements RocketMQListener<MessageExt> {
        @Override
        public void onMessage(MessageExt message) {
            Case.received(message.getBody());
        }
    }

    @RocketMQTransactionListener
    public static class Transactions implements RocketMQLocalTransactionListener {
        @Override
        public RocketMQLocalTransactionState executeLocalTransaction(Message message, Object state) {
            return (RocketMQLocalTransactionState) state;
        }

        @Override
        public RocketMQLocalTransactionState checkLocalTransaction(Message message) {
            return Case.awaitsCheck((byte[]) message.getPayload()) ? RocketMQLocalTransactionState.COMMIT : RocketMQLocalTransactionState.UNKNOWN;
        }
    }
}
