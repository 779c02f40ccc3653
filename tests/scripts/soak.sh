#!/usr/bin/env bash
# The long forms of the crash, load and random tests. See --help.
set -euo pipefail
shopt -s extglob

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
for part in report cache install; do
    # shellcheck source=/dev/null
    source "$ROOT/deploy/lib/$part.sh"
done

usage() {
    cat <<'TEXT'
Usage: tests/run.sh soak [PART]

Without a part it takes about 110 minutes. A store crashes 2,000 times, and a proxy is killed 200 times under load.
Features combine at random, machines are lost, and ten million messages are held.
Each run has a fresh seed, unless ROCKETMQ_TIMER_PROXY_TEST_SEED is set.

  cancels     30 min  cancels with retries, clock steps, tiny budgets, imports and corrupt files
  clients      4 min  10,000 clients, or as many as the hard limit of open files allows
  memory              the memory formula of the capacity guide, with skewed workloads
  series       5 min  100,000 series, or ROCKETMQ_TIMER_PROXY_TEST_SERIES, on a pair with journals, with a release build
  simulation  20 min  10,000 seeds of the journal's simulation, or JOURNAL_SEEDS; not part of the whole
  turnover     8 min  memory, disk, startup and latency before and after 2,000,000 cancels, with a release build
TEXT
}

# soak_cancels SECONDS FILTER...: the combination tests that have the timeout workload.
soak_cancels() {
    local seconds=$1
    shift
    say "Running cancels with retries, imports and faults for $seconds s from seed $ROCKETMQ_TIMER_PROXY_TEST_SEED"
    ROCKETMQ_TIMER_PROXY_TEST_SECONDS=$seconds cargo test --locked --test combination -- --nocapture --test-threads $# "$@"
}

soak_clients() {
    say "Holding as many clients as the capacity guide promises, with a hard open file limit of $(ulimit -Hn)"
    cargo test --locked --test suite holds_the_documented_number_of_clients -- --ignored --nocapture
}

soak_memory() {
    say "Checking the memory formula of the capacity guide"
    cargo test --locked --test suite skewed_workloads_fit_the_documented_memory -- --ignored --nocapture
}

soak_series() {
    say "Measuring series with a one-minute interval on a pair with journals"
    local binary=${ROCKETMQ_TIMER_PROXY_TEST_BINARY:-}
    [[ -n $binary ]] || cargo build --locked --release
    ROCKETMQ_TIMER_PROXY_TEST_BINARY=${binary:-$CARGO_TARGET_DIR/release/rocketmq-timer-proxy} \
        tests/run.sh --test combination series::capacity:: -- --ignored --nocapture
}

soak_turnover() {
    say "Keeping 200,000 messages pending while ten times as many are sent and cancelled"
    [[ -n ${ROCKETMQ_TIMER_PROXY_TEST_BINARY:-} ]] || cargo build --locked --release
    ROCKETMQ_TIMER_PROXY_TEST_BINARY=${ROCKETMQ_TIMER_PROXY_TEST_BINARY:-$CARGO_TARGET_DIR/release/rocketmq-timer-proxy} \
        cargo test --locked --test suite turnover:: -- --ignored --nocapture
}

main() {
    [[ $* != @(-h|--help) ]] || { usage && exit; }
    [[ $* == @(|cancels|clients|memory|series|simulation|turnover) ]] || usage_error "there is no part $*"
    prepare_cache
    install_needed
    claim_target
    cd "$ROOT"
    local seed=${ROCKETMQ_TIMER_PROXY_TEST_SEED:-$SRANDOM} round
    if [[ $* == cancels ]]; then
        export ROCKETMQ_TIMER_PROXY_TEST_SEED=$seed ROCKETMQ_TIMER_PROXY_TEST_JOBS=${ROCKETMQ_TIMER_PROXY_TEST_JOBS:-2}
        soak_cancels "${ROCKETMQ_TIMER_PROXY_TEST_SECONDS:-1800}" random::store pair::seeded:: journal::seeded::
        say "OK"
        return
    fi
    if [[ $* == simulation ]]; then
        export ROCKETMQ_TIMER_PROXY_TEST_SEED=$seed JOURNAL_SEEDS=${JOURNAL_SEEDS:-10000}
        say "Simulating the journal with $JOURNAL_SEEDS seeds from $seed"
        cargo test --locked --profile simulation --lib -- --nocapture simulation::random_faults simulation::a_group
        say "OK"
        return
    fi
    [[ $* != @(|clients) ]] || soak_clients
    [[ $* != @(|memory) ]] || soak_memory
    [[ $* != @(|series) ]] || soak_series
    [[ $* != @(|turnover) ]] || soak_turnover
    if [[ -n $* ]]; then
        say "OK"
        return
    fi
    for round in 0 1 2; do
        say "Running the tests that need no Java with ROCKETMQ_TIMER_PROXY_TEST_SEED=$((seed + round))"
        ROCKETMQ_TIMER_PROXY_TEST_SEED=$((seed + round)) cargo test --locked --lib --test suite --test crash
    done
    export ROCKETMQ_TIMER_PROXY_TEST_SEED=$seed
    say "Crashing a store 2,000 times"
    ROCKETMQ_TIMER_PROXY_TEST_KILLS=2000 cargo test --locked --lib many_crashes -- --nocapture
    say "Failing two disk operations in a row"
    ROCKETMQ_TIMER_PROXY_TEST_FAULT_LENGTH=2 cargo test --locked --lib fault_sweep
    say "Failing each operation on a state file with each error"
    ROCKETMQ_TIMER_PROXY_TEST_ALL_FAULTS=true cargo test --locked --test suite state_faults::
    say "Killing a proxy 200 times under load"
    ROCKETMQ_TIMER_PROXY_TEST_KILLS=200 cargo test --locked --test crash random_kills -- --nocapture
    say "Running all pairs of features against stock brokers"
    ROCKETMQ_TIMER_PROXY_TEST_PAIRWISE=full tests/run.sh --test combination stock:: -- --nocapture
    say "Running random combinations of features and faults for 30 minutes"
    ROCKETMQ_TIMER_PROXY_TEST_SECONDS=1800 cargo test --locked --test combination random::generated -- --nocapture
    soak_cancels 1800 random::store
    say "Running two proxies with evacuations, pauses and kills for 10 minutes"
    ROCKETMQ_TIMER_PROXY_TEST_SECONDS=600 cargo test --locked --test combination pair::seeded:: -- --nocapture
    say "Running two standbys with random outages for 10 minutes"
    ROCKETMQ_TIMER_PROXY_TEST_SECONDS=600 cargo test --locked --test combination journal::seeded:: -- --nocapture
    say "Losing 20 machines in front of a stock SYNC_MASTER pair, and 20 in front of a DLedger group"
    tests/run.sh --test combination -- --ignored --nocapture journal::stock:: journal::directed::
    say "Holding 10,000,000 far messages and 4,000,000 near ones"
    cargo run --locked --release -- bench pending --pending 10000000 --near 4000000 --body 100B --data-dir "$CARGO_TARGET_DIR"
    say "OK"
}

main "$@"
