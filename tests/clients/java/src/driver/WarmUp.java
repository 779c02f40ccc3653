package driver;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;

/**
 * Loads the client's classes before a test needs them. On a busy machine that takes longer than the 3 s for which a client
 * waits for its first route, and no setting changes that wait.
 */
public final class WarmUp {
    private WarmUp() {
    }

    /** Requests a route from a socket of this process, which resets the connection. */
    public static void run() throws IOException, MQClientException {
        try (ServerSocket server = new ServerSocket(0, 0, InetAddress.getByName("127.0.0.1"))) {
            new Thread(() -> resetConnections(server)).start();
            DefaultMQProducer producer = new DefaultMQProducer("warm-up", Signed.hook());
            producer.setNamesrvAddr("127.0.0.1:" + server.getLocalPort());
            producer.setInstanceName("warm-up");
            producer.start();
            try {
                producer.fetchPublishMessageQueues("WarmUp");
            } catch (MQClientException expected) {
                // There is no response.
            }
            producer.shutdown();
        }
    }

    private static void resetConnections(ServerSocket server) {
        while (!server.isClosed()) {
            try (Socket socket = server.accept()) {
                socket.setSoLinger(true, 0);
                socket.getInputStream().read();
            } catch (IOException closed) {
                continue;
            }
        }
    }
}
