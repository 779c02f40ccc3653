apiVersion: v2
name: rocketmq-timer-proxy
description: Delayed messages for Apache RocketMQ 4.x, with stock brokers and unmodified clients
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.25.0-0"
