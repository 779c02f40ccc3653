# Two proxies that stand by for each other, in front of a stock RocketMQ 4.9.7 master and slave.
# See docs/guide/high-availability.md. After deploy/package.sh --image, copy this file to an empty
# directory and run there:
#   mkdir -p secrets && echo "operators full $(openssl rand -hex 16)" >secrets/tokens
#   export COMPOSE_FILE=compose-journal.yml
#   docker compose up --detach
# Clients in this network use proxy-a:9877;proxy-b:9877 as their name server. To see a takeover:
#   docker compose exec proxy-a rocketmq-timer-proxy send --topic Orders --delay 1m
#   docker compose kill proxy-a && docker compose rm --force --volumes proxy-a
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

# The data directory is the image's anonymous volume. A new container recovers it from the journal.
x-proxy: &proxy
  image: rocketmq-timer-proxy
  volumes:
    - ./secrets:/etc/rocketmq-timer-proxy:ro
  # More than --lame-duck and --grace together.
  stop_grace_period: 1m
  restart: unless-stopped
  depends_on:
    - namesrv

x-proxy-environment: &proxy-environment
  ROCKETMQ_TIMER_PROXY_NAMESRV: namesrv:9876
  ROCKETMQ_TIMER_PROXY_GROUP: a=proxy-a,b=proxy-b
  ROCKETMQ_TIMER_PROXY_ADMIN_TOKEN_FILE: /etc/rocketmq-timer-proxy/tokens

services:
  namesrv:
    image: apache/rocketmq:4.9.7
    command: sh mqnamesrv
    restart: unless-stopped

  master:
    <<: *broker
    environment:
      BROKER_SETTINGS: brokerId=0 brokerRole=SYNC_MASTER
      JAVA_OPT_EXT: -Duser.home=/data
    volumes:
      - master:/data

  slave:
    <<: *broker
    environment:
      BROKER_SETTINGS: brokerId=1 brokerRole=SLAVE
      JAVA_OPT_EXT: -Duser.home=/data
    volumes:
      - slave:/data

  proxy-a:
    <<: *proxy
    environment:
      <<: *proxy-environment
      ROCKETMQ_TIMER_PROXY_NAME: a

  proxy-b:
    <<: *proxy
    environment:
      <<: *proxy-environment
      ROCKETMQ_TIMER_PROXY_NAME: b

volumes:
  master: {}
  slave: {}
