package example.shop;

import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.stereotype.Component;

/** The place for your business logic. A message can arrive twice, so each method must be idempotent. */
@Component
public class Shop {
    private static final Logger LOG = LoggerFactory.getLogger(Shop.class);

    public void closeUnlessPaid(String orderId) {
        LOG.info("closing order {}", orderId);
    }

    public void notifyMerchant(String orderId) {
        LOG.info("telling the merchant that order {} is paid", orderId);
    }

    public void writeReport() {
        LOG.info("writing the daily report");
    }
}
