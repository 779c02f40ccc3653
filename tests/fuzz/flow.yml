---
accounts: [{accessKey: shop-orders, secretKey: "a long\tsecret", topicPerms: [Orders=PUB]}]
