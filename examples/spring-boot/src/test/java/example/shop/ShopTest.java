package example.shop;

import static org.awaitility.Awaitility.await;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.mockito.Mockito.doThrow;
import static org.mockito.Mockito.mock;
import static org.mockito.Mockito.timeout;
import static org.mockito.Mockito.verify;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.UUID;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.boot.test.context.TestConfiguration;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Primary;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;

@SpringBootTest(properties = "rocketmq.producer.send-message-timeout=30000")
class ShopTest {
    /** A consumer can take a minute to notice a new topic. */
    private static final Duration WAIT = Duration.ofMinutes(2);
    private static TimerProxy proxy;

    private final String orderId = UUID.randomUUID().toString();
    @Autowired private OrderTimeouts timeouts;
    @Autowired private DailyReport report;
    @Autowired private RocketMQTemplate template;
    @Autowired private Shop shop;

    @TestConfiguration
    static class Mocks {
        @Bean
        @Primary
        Shop mockShop() {
            return mock(Shop.class);
        }
    }

    @BeforeAll
    static void startProxy(@TempDir Path dataDir) throws IOException {
        proxy = new TimerProxy(dataDir, "pay-notify=5m 30m 6h 24h");
    }

    @DynamicPropertySource
    static void useProxy(DynamicPropertyRegistry properties) {
        properties.add("rocketmq.name-server", () -> proxy.nameServer);
    }

    @AfterAll
    static void stopProxy() throws InterruptedException {
        proxy.stop();
    }

    @Test
    void anUnpaidOrderIsClosedAfterThirtyMinutes() throws Exception {
        Instant now = Instant.now();
        timeouts.orderPlaced(orderId, now);

        JsonNode held = proxy.pending("OrderTimeouts").get(0);
        assertEquals(now.plusSeconds(1_800).toEpochMilli(), held.get("dueMs").asLong());
        proxy.deliverNow(held);
        verify(shop, timeout(WAIT.toMillis())).closeUnlessPaid(orderId);
    }

    @Test
    void aPaymentCancelsTheTimeout() throws Exception {
        timeouts.orderPlaced(orderId, Instant.now());
        assertTrue(proxy.pending("OrderTimeouts").toString().contains(orderId));

        assertEquals(NamedSender.Outcome.CANCELLED, timeouts.orderPaid(orderId));
        assertFalse(proxy.pending("OrderTimeouts").toString().contains(orderId));
    }

    @Test
    void theReportHasOneSeriesHoweverOftenItIsRegistered() throws Exception {
        report.register();

        JsonNode held = proxy.pending("Reports");
        assertEquals(1, held.size());
        assertEquals("0 9 * * *", held.at("/0/series/repeat").asText());
        proxy.deliverNow(held.get(0));
        verify(shop, timeout(WAIT.toMillis()).atLeastOnce()).writeReport();
    }

    @Test
    void onlyTheLatestMissedReportIsWritten() {
        Shop ownShop = mock(Shop.class);
        for (int hoursAgo : new int[] {49, 25, 1}) {
            MessageExt occurrence = new MessageExt();
            long dueMs = Instant.now().minus(Duration.ofHours(hoursAgo)).toEpochMilli();
            occurrence.putUserProperty("DUE_TIMESTAMP", Long.toString(dueMs));
            new DailyReport(null, ownShop).onMessage(occurrence);
        }
        verify(ownShop).writeReport();
    }

    @Test
    void aFailedNotificationIsRetriedAfterFiveMinutes() throws Exception {
        doThrow(new IllegalStateException("the merchant is down")).doNothing().when(shop).notifyMerchant(orderId);
        template.syncSend("Payments", orderId);

        JsonNode held = await().atMost(WAIT).until(() -> proxy.pending("%RETRY%pay-notify"), it -> !it.isEmpty()).get(0);
        Instant failedAt = Instant.parse(held.get("accepted").asText());
        assertEquals(failedAt.plusSeconds(300).toEpochMilli(), held.get("dueMs").asLong());
        proxy.deliverNow(held);
        verify(shop, timeout(WAIT.toMillis()).atLeast(2)).notifyMerchant(orderId);
    }
}
