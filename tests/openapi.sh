#!/usr/bin/env bash
# Generates a Java client from the OpenAPI document, compiles it and cancels a message with it (a minute).
set -euo pipefail

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
export ROCKETMQ_TIMER_PROXY_TEST_MORE_JARS=openapi
exec "$ROOT/tests/run.sh" --test interop -- --ignored generated_client
