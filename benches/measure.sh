# shellcheck shell=bash
# Runs `bench`, and adds what only the script knows to its reports. Part of compare.sh.

TICKS_PER_S=$(getconf CLK_TCK)

# sized USUAL QUICK: prints the one that applies.
sized() {
    if [[ -n $QUICK ]]; then echo "$2"; else echo "$1"; fi
}

bench() {
    "$PROXY_BINARY" bench --data-dir "$SCRATCH" ${QUICK:+--quick} "$@"
}

# record ARGUMENT...: appends a report to REPORTS. Its rows also get SETUP, the steal time and the brokers' CPU time.
record() {
    local machine_before brokers_before steal
    await_idle
    say "$SETUP: bench $*"
    machine_before=$(machine_ticks) brokers_before=$(process_ticks "${BROKER_PIDS[@]}")
    bench "$@" --json >"$SCRATCH/report.json"
    steal=$(steal_percent_since "$machine_before")
    say "Steal time: $steal%"
    jq --compact-output --arg part "$CURRENT_PART" --argjson build "$BUILD" --arg setup "$SETUP" --arg arguments "$*" --argjson steal "$steal" \
        --argjson brokers_us $((($(process_ticks "${BROKER_PIDS[@]}") - brokers_before) * 1000000 / TICKS_PER_S)) \
        '. + {$part, $build} | .parts[][] += {$setup, $arguments, steal_percent: $steal, brokers_cpu_us: $brokers_us}' \
        "$SCRATCH/report.json" >>"$REPORTS"
    last_report '.bars[0].met' || fail "a proxy delivered a message early"
}

# measure ARGUMENT...: like record, for a load at which every message must arrive.
measure() {
    record "$@"
    last_report '.bars[1].met' || fail "a proxy did not deliver a message in time"
}

# last_report CONDITION: whether it holds for the latest report.
last_report() {
    jq --exit-status -L "$ROOT/benches" "include \"figures\"; $1" "$SCRATCH/report.json" >/dev/null
}

# await_idle: waits up to 15 s for what the last load has left, such as a backlog, writes or a JVM's compilations.
await_idle() {
    local before second
    sync --file-system "$SCRATCH"
    for ((second = 0; second < $(sized 15 0); second++)); do
        before=$(process_ticks "${STARTED_PIDS[@]}")
        sleep 1
        (($(process_ticks "${STARTED_PIDS[@]}") - before > TICKS_PER_S / 3)) || break
    done
}

# process_ticks PID...: their user and system time.
process_ticks() {
    local pid fields total=0
    for pid; do
        read -ra fields <"/proc/$pid/stat" || fail "a broker or proxy has exited"
        total=$((total + fields[13] + fields[14]))
    done
    echo "$total"
}

# machine_ticks: the steal time and the total time of all cores.
machine_ticks() {
    awk '{ printf "%.0f %.0f\n", $9, $2 + $3 + $4 + $5 + $6 + $7 + $8 + $9; exit }' /proc/stat
}

# steal_percent_since MACHINE_TICKS
steal_percent_since() {
    LC_ALL=C awk '{ printf "%.1f\n", 100 * ($3 - $1) / ($4 - $2) }' <<<"$1 $(machine_ticks)"
}
