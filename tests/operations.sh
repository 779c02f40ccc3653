#!/usr/bin/env bash
# Runs routine operations on a pair of proxies with journals and two stock brokers, under load (needs root, up to 30
# minutes). An argument selects tests, such as `proxies` or `brokers::a_broker_is_renamed`.
set -euo pipefail

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
# Each test has its own cluster.
exec "$ROOT/tests/run.sh" --test combination -- --ignored --nocapture \
    --test-threads "${ROCKETMQ_TIMER_PROXY_TEST_JOBS:-2}" "journal::operations::${1:-}"
