package driver;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;

import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;

/** Threads that send one message after the other, each again until it succeeds, as an application would. */
final class Load {
    private static final long PAUSE_AFTER_FAILURE_MS = 10;

    private final DefaultMQProducer producer;
    private final Request request;
    private final List<Thread> threads = new ArrayList<>();
    private volatile boolean stopped;
    private long sent;
    private long failed;
    private long slowestMs;
    private String slowest = "";

    Load(DefaultMQProducer producer, Request request) {
        this.producer = producer;
        this.request = request;
        for (long i = 0; i < request.number("threads"); i++) {
            Thread thread = new Thread(this::run, "load-" + i);
            threads.add(thread);
            thread.start();
        }
    }

    /** How many messages were sent, how many tries failed, and how long the slowest try took. */
    Map<String, Object> stop() throws InterruptedException {
        stopped = true;
        for (Thread thread : threads) {
            thread.join();
        }
        Map<String, Object> reply = Driver.ok();
        reply.put("sent", sent);
        reply.put("failed", failed);
        reply.put("slowestMs", slowestMs);
        reply.put("slowest", slowest);
        return reply;
    }

    private void run() {
        try {
            while (!stopped) {
                Message message = Messages.fromRequest(request);
                while (!attempt(message)) {
                    Thread.sleep(PAUSE_AFTER_FAILURE_MS);
                }
            }
        } catch (Exception failure) {
            throw new IllegalStateException(failure);
        }
    }

    private boolean attempt(Message message) {
        long begun = System.nanoTime();
        String outcome;
        boolean ok = true;
        try {
            outcome = String.valueOf(producer.send(message).getSendStatus());
        } catch (Exception failure) {
            ok = false;
            outcome = String.valueOf(failure);
        }
        long tookMs = (System.nanoTime() - begun) / 1_000_000;
        synchronized (this) {
            sent += ok ? 1 : 0;
            failed += ok ? 0 : 1;
            if (tookMs > slowestMs) {
                slowestMs = tookMs;
                slowest = outcome;
            }
        }
        return ok;
    }
}
