package example.shop;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.io.InputStreamReader;
import java.lang.ProcessBuilder.Redirect;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.springframework.util.StreamUtils;

/** Runs the proxy on free ports. The system properties "proxy" and "namesrv" name its binary and its cluster. */
final class TimerProxy {
    private static final String BINARY = System.getProperty("proxy", "rocketmq-timer-proxy");
    private static final Pattern READY = Pattern.compile("ready namesrv=(\\S+) admin=(\\S+)");
    private static final Redirect LOG = Redirect.appendTo(new File("target", "proxy.log"));

    final String nameServer;
    private final String admin;
    private final Process process;

    TimerProxy(Path dataDir, String retryDelays) throws IOException {
        process = new ProcessBuilder(BINARY, "serve",
            "--namesrv", System.getProperty("namesrv", "127.0.0.1:9876"),
            "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--broker-ports", "0",
            "--journal=false", "--data-dir", dataDir.toString(), "--retry-delays", retryDelays)
            .redirectError(LOG)
            .start();
        Runtime.getRuntime().addShutdownHook(new Thread(process::destroyForcibly));
        BufferedReader output = new BufferedReader(new InputStreamReader(process.getInputStream(), UTF_8));
        Matcher ready = READY.matcher(String.valueOf(output.readLine()));
        if (!ready.lookingAt()) throw new IOException("the proxy did not start; see target/proxy.log");
        nameServer = ready.group(1);
        admin = ready.group(2);
    }

    /** The held messages of a topic, by due time. */
    JsonNode pending(String topic) throws IOException, InterruptedException {
        return run("list", "--topic", topic).get("messages");
    }

    /** Skips the rest of a held message's delay. */
    void deliverNow(JsonNode message) throws IOException, InterruptedException {
        run("reschedule", message.get("id").asText(), "--due", "0s");
    }

    void stop() throws InterruptedException {
        process.destroyForcibly().waitFor();
    }

    private JsonNode run(String name, String... arguments) throws IOException, InterruptedException {
        ProcessBuilder builder = new ProcessBuilder(BINARY, name, "--admin", admin, "--json").redirectError(LOG);
        builder.command().addAll(Arrays.asList(arguments));
        Process command = builder.start();
        String output = StreamUtils.copyToString(command.getInputStream(), UTF_8);
        if (command.waitFor() != 0) throw new IOException(name + " failed; see target/proxy.log: " + output);
        return new ObjectMapper().readTree(output);
    }
}
