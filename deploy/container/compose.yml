# A stock RocketMQ 4.9.7 with the proxy in front of it, to try it: `docker compose up`, after deploy/package.sh --image.
# Clients in other containers of this network use timer-proxy:9877 as their name server; the Go client
# needs http://timer-proxy:9877. Commands run in the container:
#   docker compose exec timer-proxy rocketmq-timer-proxy send --topic Orders --delay 10s
services:
  namesrv:
    image: apache/rocketmq:4.9.7
    command: sh mqnamesrv
    restart: unless-stopped

  broker:
    image: apache/rocketmq:4.9.7
    command: sh mqbroker -n namesrv:9876
    # The broker's name. Held messages are addressed to it, so it must outlive the container.
    hostname: broker-a
    # Docker creates the volume for root.
    user: root
    environment:
      JAVA_OPT_EXT: -Duser.home=/data
    volumes:
      - broker:/data
    restart: unless-stopped
    depends_on:
      - namesrv

  timer-proxy:
    image: rocketmq-timer-proxy
    environment:
      ROCKETMQ_TIMER_PROXY_NAMESRV: namesrv:9876
      ROCKETMQ_TIMER_PROXY_LISTEN: 0.0.0.0:9877
      ROCKETMQ_TIMER_PROXY_ADVERTISE: timer-proxy
      # Whoever is in the container may do everything; from outside it takes 0.0.0.0:9878 and a token file.
      ROCKETMQ_TIMER_PROXY_ADMIN: 127.0.0.1:9878
    volumes:
      - timers:/var/lib/rocketmq-timer-proxy
    # More than --lame-duck and --grace together.
    stop_grace_period: 1m
    restart: unless-stopped
    depends_on:
      - namesrv

volumes:
  # Outlives the container: what was accepted is in it.
  timers: {}
  broker: {}
