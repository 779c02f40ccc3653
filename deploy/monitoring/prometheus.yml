# Scrapes the proxies and evaluates their alerts. See docs/guide/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

# Without an Alertmanager, alerts appear only on Prometheus's own page.
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: [localhost:9093]

scrape_configs:
  # TimerProxyDown selects this job name.
  - job_name: rocketmq-timer-proxy
    # If the token file has a team, /metrics needs a read token.
    # authorization: { credentials_file: /etc/prometheus/timer-proxy-token }
    static_configs:
      # The --admin address of every proxy.
      - targets: ["10.0.0.7:9878", "10.0.0.8:9878"]
        # With several RocketMQ clusters, list each one's proxies under its own name.
        # labels: { cluster: orders }
