# An ACL file with every kind of entry, as a seed.
globalWhiteRemoteAddresses:
  - 10.10.103.*
  - 192.168.0.1-20
  - 192.168.1.{1,2}
  - 10.0.0.1,10.0.0.2
  - "fe80::1:*"
accounts:
  - accessKey: shop-orders
    secretKey: 12345678
    whiteRemoteAddress:
    admin: false
    defaultTopicPerm: DENY
    defaultGroupPerm: SUB
    topicPerms:
      - Orders=PUB|SUB
    groupPerms:
      - shop=DENY
  - accessKey: operators
    secretKey: '12345678'
    whiteRemoteAddress: 10.0.*.*
    admin: true
