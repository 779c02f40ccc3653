package driver;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageClientIDSetter;
import org.apache.rocketmq.common.message.MessageExt;

/** Ends transactions as each send says: at once by its {@code local}, and when the broker asks by its {@code check}. */
final class Transactions implements TransactionListener {
    /** What brokers are answered, by unique key. */
    private final Map<String, LocalTransactionState> checks = new ConcurrentHashMap<>();

    /** What a send says of its transaction. */
    static final class Ends {
        private final LocalTransactionState local;
        private final LocalTransactionState check;

        Ends(Request request) {
            local = state(request.text("local", "commit"));
            check = state(request.text("check", "commit"));
        }

        private static LocalTransactionState state(String word) {
            switch (word) {
                case "commit":
                    return LocalTransactionState.COMMIT_MESSAGE;
                case "rollback":
                    return LocalTransactionState.ROLLBACK_MESSAGE;
                default:
                    return LocalTransactionState.UNKNOW;
            }
        }
    }

    @Override
    public LocalTransactionState executeLocalTransaction(Message message, Object ends) {
        checks.put(MessageClientIDSetter.getUniqID(message), ((Ends) ends).check);
        return ((Ends) ends).local;
    }

    @Override
    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        return checks.getOrDefault(MessageClientIDSetter.getUniqID(message), LocalTransactionState.UNKNOW);
    }
}
