#!/usr/bin/env bash
# Causes the fault of each alert in front of a real Prometheus (needs root, about 20 minutes). An argument selects
# tests, such as `disks` or `brokers::dead_name_server`.
set -euo pipefail

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
ulimit -n "$(ulimit -Hn)"
# The tests mostly wait.
exec "$ROOT/tests/run.sh" --test combination -- --include-ignored \
    --test-threads "${ROCKETMQ_TIMER_PROXY_TEST_JOBS:-8}" "alerts::${1:-}"
