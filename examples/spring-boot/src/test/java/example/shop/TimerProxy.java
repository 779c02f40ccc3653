package example.shop;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Runs the proxy on free ports. The system properties "proxy" and "namesrv" name its binary and its cluster. */
final class TimerProxy {
    private static final Pattern READY = Pattern.compile("ready namesrv=(\\S+) admin=(\\S+)");

    final String nameServer;
    private final String admin;
    private final Process process;
    private final HttpClient http = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();

    TimerProxy(Path dataDir, String retryDelays) throws IOException {
        process = new ProcessBuilder(System.getProperty("proxy", "rocketmq-timer-proxy"), "serve",
            "--namesrv", System.getProperty("namesrv", "127.0.0.1:9876"),
            "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--broker-ports", "0",
            "--data-dir", dataDir.toString(), "--retry-delays", retryDelays)
            .redirectError(Path.of("target", "proxy.log").toFile())
            .start();
        Runtime.getRuntime().addShutdownHook(new Thread(process::destroyForcibly));
        Matcher ready = READY.matcher(String.valueOf(process.inputReader().readLine()));
        if (!ready.lookingAt()) throw new IOException("the proxy did not start; see target/proxy.log");
        nameServer = ready.group(1);
        admin = ready.group(2);
    }

    /** The held messages of a topic, by due time. */
    JsonNode pending(String topic) throws IOException, InterruptedException {
        return call("GET", "?topic=" + URLEncoder.encode(topic, StandardCharsets.UTF_8), "").get("messages");
    }

    /** Skips the rest of a held message's delay. */
    void deliverNow(JsonNode message) throws IOException, InterruptedException {
        call("PATCH", "/" + message.get("id").asText(), "{\"due\": \"0s\"}");
    }

    void stop() throws InterruptedException {
        process.destroyForcibly().waitFor();
    }

    private JsonNode call(String method, String path, String body) throws IOException, InterruptedException {
        HttpRequest request = HttpRequest.newBuilder(URI.create("http://" + admin + "/api/v1/timers" + path))
            .method(method, HttpRequest.BodyPublishers.ofString(body))
            .build();
        HttpResponse<String> response = http.send(request, HttpResponse.BodyHandlers.ofString());
        if (response.statusCode() != 200) throw new IOException(response.body());
        return new ObjectMapper().readTree(response.body());
    }
}
