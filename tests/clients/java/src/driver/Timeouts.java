package driver;

import org.apache.rocketmq.client.ClientConfig;

/** A client waits 3 s for a route or a heartbeat. On a busy machine, a new JVM needs longer for its first request. */
final class Timeouts {
    static final int DEFAULT_MS = 60_000;

    private Timeouts() {
    }

    /** Applies the command's {@code timeoutMs} to all requests but sends, and returns it. */
    static int apply(ClientConfig client, Request request) throws ReflectiveOperationException {
        int timeoutMs = (int) request.number("timeoutMs", DEFAULT_MS);
        set(client, timeoutMs);
        return timeoutMs;
    }

    static void set(ClientConfig client, int timeoutMs) throws ReflectiveOperationException {
        try {
            ClientConfig.class.getMethod("setMqClientApiTimeout", int.class).invoke(client, timeoutMs);
        } catch (NoSuchMethodException fixedIn430) {
            // That release has no such setting.
        }
    }
}
