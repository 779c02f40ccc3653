# shellcheck shell=bash
# Runs groups of tests side by side, shows their progress, and adds up their results.
# Needs report.sh, cache.sh and processes.sh.

GROUP_LOGS=$CACHE/logs/tests
# If set, a group runs only the tests for which "GROUP TEST" matches this regular expression.
TEST_FILTER=''
readonly PROGRESS_SECONDS=15
# A group that prints nothing for this long has a test that hangs.
readonly MAX_SILENT_MINUTES=10
# The process id of each running group, by name.
declare -A RUNNING_GROUPS=()
STARTED_LOGS=()
# Groups and other steps that have ended with an error.
FAILED_STEPS=()

# build_tests TARGET...
build_tests() {
    quietly "$CACHE/logs/build-tests.log" "Building the tests" unclaimed cargo test --locked --no-run "$@" || exit 1
    # A build writes several gigabytes. Their writeback would delay the syncs of the first tests.
    sync --file-system "$CACHE"
    say "Running the tests (logs: $GROUP_LOGS)"
}

# start_group NAME memory|disk ARGUMENT...: runs `cargo test` in the background. The arguments must contain `--`.
# With "memory", the tests' files are in memory if there is room: real syncs would only cost time.
start_group() {
    local name=$1 medium=$2 files parent=${TMPDIR:-/tmp} free_kib
    shift 2
    if [[ -n $TEST_FILTER ]]; then
        filter_tests "$name" "$@"
        ((${#FILTERED_ARGUMENTS[@]} > 0)) || return 0
        set -- "${FILTERED_ARGUMENTS[@]}"
    fi
    free_kib=$(df --output=avail /dev/shm 2>/dev/null | tail -n 1) || free_kib=0
    [[ $medium == disk ]] || ((free_kib < 8 << 20)) || parent=/dev/shm
    TMPDIR=$parent scratch_dir files
    # Some tests run the proxy as another user.
    chmod a+x "$files"
    mkdir -p "$GROUP_LOGS"
    : >"$GROUP_LOGS/$name.log"
    # The test harness reports durations only with this variable. The compiler must not see it.
    local -a timed=(--config 'target."cfg(all())".runner=["env", "RUSTC_BOOTSTRAP=1"]') durations=()
    [[ $1 == --doc ]] || durations=(-Z unstable-options --report-time)
    # Job control gives the group a process group, by which stop_groups ends it.
    set -m
    TMPDIR=$files unclaimed cargo "${timed[@]}" test --locked --no-fail-fast "$@" "${durations[@]}" \
        >"$GROUP_LOGS/$name.log" 2>&1 </dev/null &
    set +m
    RUNNING_GROUPS[$name]=$!
    STARTED_LOGS+=("$GROUP_LOGS/$name.log")
}

# filter_tests GROUP ARGUMENT...: sets FILTERED_ARGUMENTS to arguments that run only the matching tests, if any.
filter_tests() {
    local group=$1 listed
    local -a tests
    shift
    listed=$(unclaimed cargo test --quiet --locked "$@" --list) || fail "cannot list the tests of $group"
    mapfile -t tests < <(sed -n "s/^\(.*\): test$/$group \1/p" <<<"$listed" | grep -E -- "$TEST_FILTER" | cut -d ' ' -f 2)
    FILTERED_ARGUMENTS=()
    ((${#tests[@]} > 0)) || return 0
    # Keep the targets and the number of threads, which precede the group's own filters.
    while [[ $1 != --test-threads ]]; do
        FILTERED_ARGUMENTS+=("$1")
        shift
    done
    FILTERED_ARGUMENTS+=("$1" "$2" --exact "${tests[@]}")
}

stop_groups() {
    local pid
    for pid in "${RUNNING_GROUPS[@]}"; do
        kill -TERM -- "-$pid" 2>/dev/null || true
        wait "$pid" 2>/dev/null || true
    done
}

# record_failure STEP
record_failure() {
    FAILED_STEPS+=("$1")
}

# await_groups [COUNT]: returns when at most that many groups are running, by default none.
await_groups() {
    local name next=$((SECONDS + PROGRESS_SECONDS))
    while ((${#RUNNING_GROUPS[@]} > ${1:-0})); do
        sleep 0.5
        for name in "${!RUNNING_GROUPS[@]}"; do
            is_running "${RUNNING_GROUPS[$name]}" || finish_group "$name"
        done
        if ((SECONDS >= next && ${#RUNNING_GROUPS[@]} > 0)); then
            next=$((SECONDS + PROGRESS_SECONDS))
            print_progress "${!RUNNING_GROUPS[@]}"
            stop_silent_groups
        fi
    done
}

stop_silent_groups() {
    local name
    for name in "${!RUNNING_GROUPS[@]}"; do
        [[ -n $(find "$GROUP_LOGS/$name.log" -mmin "+$MAX_SILENT_MINUTES") ]] || continue
        say "Stopping $name, which has been silent for $MAX_SILENT_MINUTES min. These tests have not ended:"
        awk '/has been running for over/ { running[$2] } /^test .* \.\.\. / { delete running[$2] }
            END { for (test in running) print "    " test }' "$GROUP_LOGS/$name.log"
        kill -KILL -- "-${RUNNING_GROUPS[$name]}" 2>/dev/null || true
    done
}

# finish_group NAME
finish_group() {
    local log=$GROUP_LOGS/$1.log status=0
    wait "${RUNNING_GROUPS[$1]}" || status=$?
    unset "RUNNING_GROUPS[$1]"
    print_progress "$1"
    ((status != 0)) || return 0
    record_failure "$1"
    grep -vE '^test .* \.\.\. (ok|ignored)|has been running for over' "$log" >&2 || true
}

# print_progress NAME...: one line.
print_progress() {
    local name
    printf '    %2d:%02d' $((SECONDS / 60)) $((SECONDS % 60))
    for name in "$@"; do
        awk -v name="$name" '
            /^running [0-9]+ tests?$/ { total += $2 }
            /^test .* \.\.\. ignored/ { total-- }
            /^test .* \.\.\. ok/ { done++ }
            /^test .* \.\.\. FAILED/ { done++; failed++ }
            END { printf "  %s %d/%d%s", name, done, total, failed ? " (" failed " failed)" : "" }
        ' "$GROUP_LOGS/$name.log"
    done
    printf '\n'
}

report_totals() {
    say "The slowest tests, in seconds, while sharing the machine:"
    sed -nE 's/^test (\S+) .*<([0-9]+)\.[0-9]+s>$/\2 \1/p' "${STARTED_LOGS[@]}" | sort -rn |
        awk 'NR <= 10 { printf "    %4d %s\n", $1, $2 }'
    report_result
}

# Prints the totals as the last line. Fails if anything has failed.
report_result() {
    local passed failed
    say "Took $((SECONDS / 60)) min $((SECONDS % 60)) s"
    ((${#FAILED_STEPS[@]} == 0)) || say "Failed: ${FAILED_STEPS[*]}"
    read -r passed failed < <(awk '/^test result:/ { p += $4; f += $6 } END { print p + 0, f + 0 }' "${STARTED_LOGS[@]}")
    # A lint, or a test binary that crashes, reports no failed test.
    ((failed > 0)) || failed=${#FAILED_STEPS[@]}
    printf '%d passed, %d failed\n' "$passed" "$failed"
    ((failed == 0))
}
