# A stock RocketMQ 4.9.7 with the proxy in front of it, to try it. In this directory of a clone:
#   docker compose up
#   docker compose exec timer-proxy rocketmq-timer-proxy send --topic Orders --delay 10s
# Clients on this machine use 127.0.0.1:9877 as their name server.
# Clients in this network use timer-proxy:9877; the Go client needs http://timer-proxy:9877.
# The console is at http://127.0.0.1:9878/, and its token is in the file example-tokens.
services:
  namesrv:
    image: apache/rocketmq:4.9.7
    command: sh mqnamesrv
    environment:
      JAVA_OPT_EXT: -Xms256m -Xmx256m -Xmn128m
    restart: unless-stopped

  broker:
    image: apache/rocketmq:4.9.7
    command: sh mqbroker -n namesrv:9876
    # The broker's name. Held messages are addressed to it, so it must outlive the container.
    hostname: broker-a
    # Docker creates the volume for root.
    user: root
    environment:
      JAVA_OPT_EXT: -Duser.home=/data -Xms512m -Xmx512m -Xmn128m
    volumes:
      - broker:/data
    restart: unless-stopped
    depends_on:
      - namesrv

  timer-proxy:
    image: rocketmq-timer-proxy
    pull_policy: never
    # Only if the image does not exist. This build is unoptimized; add --build after a change of the source.
    build:
      context: ../..
      dockerfile: deploy/container/Containerfile
      args:
        PROFILE: quickstart
    environment:
      ROCKETMQ_TIMER_PROXY_NAMESRV: namesrv:9876
      # On an empty volume, the proxy recovers the messages of this name from the broker.
      ROCKETMQ_TIMER_PROXY_NAME: timer-proxy
      ROCKETMQ_TIMER_PROXY_LISTEN: 0.0.0.0:9877
      ROCKETMQ_TIMER_PROXY_ADVERTISE: timer-proxy
      ROCKETMQ_TIMER_PROXY_BROKER_PORTS: 20200-20207
      ROCKETMQ_TIMER_PROXY_EXTERNAL_LOCAL_PORTS: 20000-20007
      ROCKETMQ_TIMER_PROXY_EXTERNAL_LISTEN: 0.0.0.0:9879
      ROCKETMQ_TIMER_PROXY_EXTERNAL_ADVERTISE: 127.0.0.1
      ROCKETMQ_TIMER_PROXY_ADMIN_TOKEN_FILE: /etc/rocketmq-timer-proxy/tokens
    # Only on loopback, because the token is public and the broker has no ACL.
    ports:
      - "127.0.0.1:9877:9879"
      - "127.0.0.1:9878:9878"
      - "127.0.0.1:20000-20007:20000-20007"
    volumes:
      - ./example-tokens:/etc/rocketmq-timer-proxy/tokens:ro,z
      - timers:/var/lib/rocketmq-timer-proxy
    # More than --lame-duck and --grace together.
    stop_grace_period: 1m
    restart: unless-stopped
    depends_on:
      - namesrv

volumes:
  # Spares a new container the recovery, and keeps the history and the audit log.
  timers: {}
  broker: {}
