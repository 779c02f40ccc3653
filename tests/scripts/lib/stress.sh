# shellcheck shell=bash
# shellcheck disable=SC2034 # read by groups.sh
# Repeats tests while their background work starts late and the CPUs are busy, so that races appear at once.
# Needs groups.sh, and the functions of tests/run.sh that start CI's groups.

readonly BUSY_LOOPS=2
readonly STRESS_LOGS=$CACHE/logs/stress

stress_usage() {
    cat <<'TEXT'
Usage: tests/run.sh stress [--rounds N] [--seed N] [FILTER]

Runs CI's tests beside two busy loops. Each round delays the start of the proxy's long-lived tasks
and threads by other random times of up to 200 ms. At the end, it prints each test's failures and seconds.

  FILTER      A regular expression for "GROUP TEST", such as combination or 'journal::names|e2e::peers'.
              The default is all tests, except those that need an idle machine.
  --rounds N  The default is 3.
  --seed N    The seed of the first round's delays, to repeat a failure. The default is random.
TEXT
}

# run_stress ARGUMENT...
run_stress() {
    local rounds=3 seed=$SRANDOM round
    TEST_FILTER=.
    while (($# > 0)); do
        case $1 in
            --rounds) rounds=${2:-} && shift ;;
            --seed) seed=${2:-} && shift ;;
            -*) usage_error "stress has no option $1" ;;
            *) TEST_FILTER=$1 ;;
        esac
        shift || true
    done
    [[ $rounds =~ ^[1-9][0-9]{0,3}$ ]] || usage_error "--rounds must be from 1 to 9999"
    [[ $seed =~ ^(0|[1-9][0-9]{0,17})$ ]] || usage_error "--seed must be a number of up to 18 digits"
    prepare_everything
    rm -rf "$STRESS_LOGS"
    GROUP_LOGS=$STRESS_LOGS
    build_tests --lib --bins --test suite --test allocations --test crash --test interop --test combination
    start_busy_loops
    for ((round = 1; round <= rounds; round++)); do
        export ROCKETMQ_TIMER_PROXY_TEST_DELAY_SEED=$((seed + round - 1))
        say "Round $round of $rounds, with --seed $ROCKETMQ_TIMER_PROXY_TEST_DELAY_SEED"
        GROUP_LOGS=$STRESS_LOGS/$round
        run_default_groups
        run_remaining_groups
        ((${#STARTED_LOGS[@]} > 0)) || usage_error "no test matches $TEST_FILTER"
    done
    report_each_test
    report_result
}

start_busy_loops() {
    local loop
    for ((loop = 0; loop < BUSY_LOOPS; loop++)); do
        # It also ends if this script is killed.
        while is_running $$; do :; done &
        started $!
    done
}

# The tests that have failed come last, after the slowest.
report_each_test() {
    say "Failures, runs, and mean and longest seconds of each test:"
    awk '
        /^test .* \.\.\. (ok|FAILED) <[0-9.]+s>$/ {
            seconds = substr($NF, 2) + 0
            runs[$2]++
            total[$2] += seconds
            if (seconds > longest[$2]) longest[$2] = seconds
            if ($(NF - 1) == "FAILED") failures[$2]++
        }
        END {
            for (test in runs)
                printf "%5d %4d %7.1f %7.1f  %s\n", failures[test], runs[test], total[test] / runs[test], longest[test], test
        }
    ' "${STARTED_LOGS[@]}" | sort -k1,1n -k3,3n
}
