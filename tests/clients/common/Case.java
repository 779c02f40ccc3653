import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;

/** One send of a Java driver. tests/clients/README.md describes the arguments and the output. */
final class Case {
    interface Sender {
        void send(Case it) throws Exception;
    }

    final String body;
    final String mode;
    final String property;
    final long value;
    final Map<String, String> userProperties = new HashMap<>();
    private final long startMs = System.currentTimeMillis();

    private Case(String argument) {
        String[] fields = argument.split(":");
        body = argument;
        mode = fields[0].replace("fail", "send");
        property = fields[1];
        boolean absolute = property.equals("__STARTDELIVERTIME") || property.equals("TIMER_DELIVER_MS");
        value = Long.parseLong(fields[2]) + (absolute ? startMs : 0);
        for (int i = 3; i < fields.length; i++) {
            String[] pair = fields[i].split("=");
            userProperties.put(pair[0], pair[1]);
        }
    }

    /** Sends the cases of the command line, then blocks while the consumer runs. */
    static void run(String[] args, Sender sender) throws InterruptedException {
        for (int i = 2; i < args.length; i++) {
            Case it = new Case(args[i]);
            try {
                sender.send(it);
                System.out.println("sent " + it.body + " " + it.startMs + " " + System.currentTimeMillis());
            } catch (Exception failure) {
                StringBuilder text = new StringBuilder();
                for (Throwable cause = failure; cause != null; cause = cause.getCause()) {
                    text.append(' ').append(cause);
                }
                System.out.println("failed " + it.body + text.toString().replace('\n', ' '));
            }
        }
        Thread.currentThread().join();
    }

    static void received(byte[] body) {
        System.out.println("received " + text(body));
        if (text(body).startsWith("fail:")) {
            throw new IllegalStateException("the case asks for a failure");
        }
    }

    /** Whether a check-back should commit this message. Committing the others would hide a lost commit. */
    static boolean awaitsCheck(byte[] body) {
        return text(body).startsWith("check:");
    }

    static byte[] bytes(String text) {
        return text.getBytes(StandardCharsets.UTF_8);
    }

    private static String text(byte[] bytes) {
        return new String(bytes, StandardCharsets.UTF_8);
    }
}
