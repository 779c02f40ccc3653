#!/usr/bin/env bash
# All tests: installs what they need (Debian), fetches the jars of stock RocketMQs, compiles the Java driver, then runs
# `cargo test --locked` with whatever arguments this script was given. Fails if anything fails; nothing is skipped.
set -euo pipefail
shopt -s extglob

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
for part in report cache install jars go clients processes released; do
    # shellcheck source=/dev/null
    source "$ROOT/deploy/lib/$part.sh"
done

# export_release VARIABLE RELEASE: the path of its binary. A shallow clone uses this build instead.
export_release() {
    local path=$CARGO_TARGET_DIR/debug/rocketmq-timer-proxy
    ! has_release "$2" || build_release path "$2"
    export "$1=$path"
}

# export_clients: installs the clients of tests/interop/cases/other_clients.rs. The default leaves the large downloads
# to tests/interop.sh.
export_clients() {
    local name default='ons node python'
    if [[ $(uname -m) != x86_64 ]]; then
        say "Leaving out the Python client, which is available only for x86-64"
        default='ons node'
    fi
    export ROCKETMQ_TIMER_PROXY_TEST_CLIENTS="${ROCKETMQ_TIMER_PROXY_TEST_CLIENTS:-$default ${ROCKETMQ_TIMER_PROXY_TEST_MORE_CLIENTS:-}}"
    for name in $ROCKETMQ_TIMER_PROXY_TEST_CLIENTS; do
        install_client "$name"
        export "ROCKETMQ_TIMER_PROXY_TEST_CLIENT_${name^^}=$(client_dir "$name")"
    done
}

# test_in_memory ARGUMENT...: runs `cargo test` with the tests' files in memory, if there is room. Real syncs only cost
# time where the loss of unsynced writes is simulated; the other targets use the disk.
test_in_memory() {
    local files parent=${TMPDIR:-/tmp} free_kib
    free_kib=$(df --output=avail /dev/shm 2>/dev/null | tail -n 1) || free_kib=0
    ((free_kib < 8 << 20)) || parent=/dev/shm
    TMPDIR=$parent scratch_dir files
    TMPDIR=$files unclaimed cargo test --locked --no-fail-fast "$@"
}

# run_all: the interop tests run one at a time and mostly wait for brokers, so they and the short targets run beside
# the long ones.
run_all() {
    local log=$CACHE/logs/interop-tests.log background status=0 target others=()
    for target in tests/!(combination|suite|fuzz)/main.rs; do
        others+=(--test "$(basename "$(dirname "$target")")")
    done
    unclaimed cargo test --locked --no-run
    say "The interop, conformance and crash tests run in the background (log: $log)"
    # A background command ignores Ctrl-C by default.
    unclaimed env --default-signal=INT cargo test --locked --no-fail-fast "${others[@]}" >"$log" 2>&1 &
    background=$!
    test_in_memory --lib --bins || status=$?
    unclaimed cargo test --locked --test combination || status=$?
    test_in_memory --test suite || status=$?
    unclaimed cargo test --locked --doc || status=$?
    wait "$background" || status=$?
    cat "$log"
    return "$status"
}

main() {
    trap clean_up EXIT
    prepare_cache
    install_needed
    local version
    for version in 4.3.0 4.7.1 4.8.0-broker 4.9.7 5.3.3 5.3.3-broker ${ROCKETMQ_TIMER_PROXY_TEST_MORE_JARS:-}; do
        fetch_jars "$version"
        export "ROCKETMQ_TIMER_PROXY_TEST_JARS_${version//[.-]/_}=$(jars_dir "$version")"
    done
    for version in 4.3.0 4.9.7 5.3.3; do
        compile_java "$version"
        export "ROCKETMQ_TIMER_PROXY_TEST_CLASSES_${version//./_}=$(classes_dir "$version")"
    done
    compile_go
    ROCKETMQ_TIMER_PROXY_TEST_GO=$(go_driver)
    export ROCKETMQ_TIMER_PROXY_TEST_GO
    export_clients
    install_browser
    ROCKETMQ_TIMER_PROXY_TEST_CHROMEDRIVER=$(command -v chromedriver)
    fetch_prometheus
    fetch_validators
    export ROCKETMQ_TIMER_PROXY_TEST_KUBERNETES_VALIDATE=$CACHE/validators/bin/kubernetes-validate
    export ROCKETMQ_TIMER_PROXY_TEST_CHROMEDRIVER ROCKETMQ_TIMER_PROXY_TEST_PROMTOOL=$CACHE/promtool/usr/bin/promtool
    claim_target
    export_release ROCKETMQ_TIMER_PROXY_TEST_RELEASED 1e5166b
    export_release ROCKETMQ_TIMER_PROXY_TEST_RELEASED_PEER 89519ed
    export_release ROCKETMQ_TIMER_PROXY_TEST_RELEASED_0CD96F6 0cd96f6
    say "Running all tests (target folder: $CARGO_TARGET_DIR)"
    cd "$ROOT"
    if (($# == 0)); then
        run_all
    else
        unclaimed cargo test --locked "$@"
    fi
}

main "$@"
