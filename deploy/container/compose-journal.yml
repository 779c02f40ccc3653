# Two proxies that stand by for each other, in front of a stock RocketMQ 4.9.7 master and slave.
# See docs/guide/high-availability.md. In this directory of a clone:
#   export COMPOSE_FILE=compose-journal.yml
#   docker compose up --detach
# Clients on this machine use 127.0.0.1:9877;127.0.0.1:9887 as their name server.
# Clients in this network use proxy-a:9877;proxy-b:9877.
# The consoles are at http://127.0.0.1:9878/ and http://127.0.0.1:9888/, and their token is in the file example-tokens.
# To see a takeover, send a message to proxy-a, which the routes of proxy-b name:
#   docker compose exec proxy-b rocketmq-timer-proxy send --topic Orders --delay 1m
#   docker compose kill proxy-a && docker compose rm --force proxy-a
#   docker compose exec proxy-b rocketmq-timer-proxy journal
x-broker: &broker
  image: apache/rocketmq:4.9.7
  command:
    - sh
    - -c
    - >-
      printf '%s\n' brokerName=broker-a $$BROKER_SETTINGS >/data/broker.conf
      && exec sh mqbroker -n namesrv:9876 -c /data/broker.conf
  # Docker creates the volume for root.
  user: root
  restart: unless-stopped
  depends_on:
    - namesrv

# The data directory ends with its container. A new container recovers it from the journal.
x-proxy: &proxy
  image: rocketmq-timer-proxy
  pull_policy: never
  volumes:
    - ./example-tokens:/etc/rocketmq-timer-proxy/tokens:ro,z
  # More than --lame-duck, --grace, and 65 s for a peer that has a new address.
  stop_grace_period: 125s
  restart: unless-stopped
  depends_on:
    - namesrv

x-proxy-environment: &proxy-environment
  ROCKETMQ_TIMER_PROXY_NAMESRV: namesrv:9876
  ROCKETMQ_TIMER_PROXY_GROUP: a=proxy-a,b=proxy-b
  ROCKETMQ_TIMER_PROXY_ADMIN_TOKEN_FILE: /etc/rocketmq-timer-proxy/tokens
  ROCKETMQ_TIMER_PROXY_BROKER_PORTS: 20200-20207
  ROCKETMQ_TIMER_PROXY_EXTERNAL_LOCAL_PORTS: 20000-20007
  ROCKETMQ_TIMER_PROXY_EXTERNAL_LISTEN: 0.0.0.0:9879
  ROCKETMQ_TIMER_PROXY_EXTERNAL_ADVERTISE: 127.0.0.1

services:
  namesrv:
    image: apache/rocketmq:4.9.7
    command: sh mqnamesrv
    environment:
      JAVA_OPT_EXT: -Xms256m -Xmx256m -Xmn128m
    restart: unless-stopped

  master:
    <<: *broker
    environment:
      BROKER_SETTINGS: brokerId=0 brokerRole=SYNC_MASTER
      JAVA_OPT_EXT: -Duser.home=/data -Xms512m -Xmx512m -Xmn128m
    volumes:
      - master:/data

  slave:
    <<: *broker
    environment:
      BROKER_SETTINGS: brokerId=1 brokerRole=SLAVE
      JAVA_OPT_EXT: -Duser.home=/data -Xms512m -Xmx512m -Xmn128m
    volumes:
      - slave:/data

  proxy-a:
    <<: *proxy
    # Only if the image does not exist. This build is unoptimized; add --build after a change of the source.
    build:
      context: ../..
      dockerfile: deploy/container/Containerfile
      args:
        PROFILE: quickstart
    environment:
      <<: *proxy-environment
      ROCKETMQ_TIMER_PROXY_NAME: a
    # Only on loopback, because the token is public and the brokers have no ACL.
    ports:
      - "127.0.0.1:9877:9879"
      - "127.0.0.1:9878:9878"
      - "127.0.0.1:20000-20007:20000-20007"

  proxy-b:
    <<: *proxy
    environment:
      <<: *proxy-environment
      ROCKETMQ_TIMER_PROXY_NAME: b
      ROCKETMQ_TIMER_PROXY_EXTERNAL_BROKER_PORTS: 20100-20107
    ports:
      - "127.0.0.1:9887:9879"
      - "127.0.0.1:9888:9878"
      - "127.0.0.1:20100-20107:20000-20007"

volumes:
  master: {}
  slave: {}
