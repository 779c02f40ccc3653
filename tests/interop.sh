#!/usr/bin/env bash
# Every way to send with a delay, by every stock client, at stock brokers of every line of 4.x (5 minutes, and some to build), and the table of it.
# Then the guide's recipes for named messages with RocketMQ-Spring.
# Then broker failover with the clients' default heartbeat and route intervals (about 7 minutes).
# The other tests with stock clients are part of tests/run.sh.
set -euo pipefail

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
export ROCKETMQ_TIMER_PROXY_TEST_BROKERS='4.3.0 4.7.1 4.9.7'
export ROCKETMQ_TIMER_PROXY_TEST_CLIENT_INTERVAL_MS=30000
# A separate run, because starting this many JVMs would disturb the timing checks of the other tests.
ROCKETMQ_TIMER_PROXY_TEST_MORE_CLIENTS='spring java5' "$ROOT/tests/run.sh" --test interop -- --nocapture other_clients
ROCKETMQ_TIMER_PROXY_TEST_CLIENTS=spring "$ROOT/tests/run.sh" --test interop -- --ignored named_messages
exec "$ROOT/tests/run.sh" --test interop -- --nocapture every_version cases::failover
