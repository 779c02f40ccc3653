package driver;

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;

import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;

/** Threads that send one message after the other, each again until it succeeds, as an application would. */
final class Load {
    private static final long PAUSE_AFTER_FAILURE_MS = 10;

    private final DefaultMQProducer producer;
    private final Request request;
    private final List<Thread> threads = new ArrayList<>();
    private final AtomicLong next = new AtomicLong();
    private volatile boolean stopped;
    private volatile boolean abandoned;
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

    /** Ends the threads without waiting for their messages to succeed. */
    void abandon() {
        stopped = true;
        abandoned = true;
    }

    private void run() {
        try {
            while (!stopped) {
                long number = next.getAndIncrement();
                if (number >= request.number("limit", Long.MAX_VALUE)) {
                    return;
                }
                Message message = Messages.fromRequest(request);
                if (request.flag("numbered", false)) {
                    message.setBody((request.text("body") + number).getBytes(StandardCharsets.UTF_8));
                }
                while (!abandoned && !attempt(message)) {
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
            boolean isTransaction = request.text("mode", "sync").equals("transaction");
            SendStatus status = isTransaction
                ? producer.sendMessageInTransaction(message, new Transactions.Ends(request)).getSendStatus()
                : producer.send(message).getSendStatus();
            outcome = String.valueOf(status);
            // The client rolls a transaction back after any other status.
            ok = !isTransaction || status == SendStatus.SEND_OK;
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
