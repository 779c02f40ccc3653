#!/usr/bin/env bash
# The proxy beside stock brokers, with one generator and taking turns; writes docs/reference/benchmarks.md. See --help.
set -euo pipefail
shopt -s extglob

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
# What a broker is run with that has a machine to itself: all compilers, and a heap that does not hold it up.
# shellcheck disable=SC2034 # cluster.sh reads it
JVM_PACE=(-Xms1g -Xmx2g)
for part in report cache install jars processes cluster static_build; do
    # shellcheck source=/dev/null
    source "$ROOT/deploy/lib/$part.sh"
done

readonly OLD=4.9.7
readonly NEW=5.3.3
readonly ROCKSDB=5.5.0
# Names in the tables, which report.jq knows.
readonly OLD_NAME="stock $OLD" NEW_NAME="stock $NEW" BOTH_NAME="proxy + $OLD"
readonly SYNC_NAME="$NEW_NAME sync" UNBATCHED_NAME="$BOTH_NAME, batches off"
readonly ROCKSDB_NAME="stock $ROCKSDB RocksDB"

# Percent of the machine's time: that others may use before, and other guests of its host meanwhile.
readonly BUSY=5 STOLEN=3

usage() {
    cat <<-TEXT
		Usage: benches/compare.sh [--quick] [--only cancel|journal] [--binary FILE] [--out FILE]

		Starts a stock RocketMQ $NEW with and without SYNC_FLUSH, and a stock $OLD behind the proxy, all on loopback. Runs the same
		workloads against each in turn, and writes the results and their verdicts to docs/reference/benchmarks.md. Holds and
		cancels are also compared with a stock $ROCKSDB that has its RocksDB timer store, which needs 16 GiB of free disk space. The
		journal is measured on a stock $OLD SYNC_MASTER with a slave. Takes an hour on 2 cores once everything is built and
		fetched. Waits up to 10 minutes until nothing else uses the machine; if something always does, or other guests of its
		host do while it measures, it says so and leaves the report as it is.

		  --quick         small sizes, 5 minutes, whatever else runs: to see that it works, not for its figures
		  --only PART     measure only cancel or journal, and write its JSON report to --out, which is then required
		  --binary FILE   measure this binary instead of building the static one of the packages
		  --out FILE      another file for the report
		  --help          this text

		Data is written to, and removed from, $CACHE
		(ROCKETMQ_TIMER_PROXY_CACHE names another place), which must be on a disk. Stock $ROCKSDB rejects sends once that is 90% full.

		Exit code: 0 measured, 1 something failed, or the proxy delivered a message early or not at all, 64 bad options, 75 the
		machine was not quiet.
	TEXT
}

main() {
    parse_options "$@"
    trap 'finish $?' EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM
    prepare
    await_quiet
    local stolen all
    stolen=$(ticks 8) all=$(ticks)
    [[ -n $ONLY ]] || measure_unreplicated
    [[ $ONLY == journal ]] || measure_cancels
    [[ $ONLY == cancel ]] || measure_journal
    stolen=$((100 * ($(ticks 8) - stolen) / ($(ticks) - all)))
    ((stolen <= STOLEN)) || [[ -n $QUICK ]] || not_quiet "$stolen % of its time went to other guests of its host meanwhile"
    if [[ -n $ONLY ]]; then
        cp "$SCRATCH/$ONLY.json" "$OUT"
    else
        jq --slurp --raw-output --from-file "$ROOT/benches/report.jq" \
            "$SCRATCH"/{disk,orders,names,hold,steady,storm,mixed,relay,cancel,journal}.json >"$OUT"
    fi
    say "Written to $OUT, in $(seconds_since "$BEGAN_MS") s"
}

# measure_unreplicated: every scenario but the cancels and the journal. Stops its brokers and proxies afterwards.
measure_unreplicated() {
    # Before anything else runs on this machine.
    measure disk disk pending "${PENDING[@]}"
    measure orders orders reclaim "${ORDERS[@]}"
    measure names names "${NAMES[@]}"
    start_all
    say "Warming the brokers up"
    bench hold storm "${WARM[@]}" --runs 1 --target "$NEW_NAME=$NEW_AT" --target "$OLD_NAME=$OLD_AT" >"$SCRATCH/warm.log" 2>&1
    bench hold "${WARM[@]}" --runs 1 --target "$SYNC_NAME=$SYNC_AT" >>"$SCRATCH/warm.log" 2>&1
    measure hold hold "${HOLD[@]}" --target "$NEW_NAME=$NEW_AT" --target "$SYNC_NAME=$SYNC_AT"
    measure steady steady "${STEADY[@]}" --target "$NEW_NAME=$NEW_AT" --target "$BOTH_NAME=$BOTH_AT"
    measure storm storm "${STORM[@]}" --target "$NEW_NAME=$NEW_AT" --target "$BOTH_NAME=$BOTH_AT"
    measure mixed mixed "${MIXED[@]}" --target "$BOTH_NAME=$BOTH_AT" --target "$UNBATCHED_NAME=$UNBATCHED_AT"
    measure relay relay "${RELAY[@]}" --target "$OLD_NAME=$OLD_AT" --target "$BOTH_NAME=$BOTH_AT"
    stop_all
}

measure_cancels() {
    say "Starting a stock $ROCKSDB with its RocksDB timer store"
    start_stock "$ROCKSDB-broker" rocksdb ROCKSDB_AT timerRocksDBEnable=true timerStopEnqueue=true
    bench hold "${WARM[@]}" --runs 1 --shapes 1x32 --target "$ROCKSDB_NAME=$ROCKSDB_AT" >>"$SCRATCH/warm.log" 2>&1
    measure cancel cancel "${CANCEL[@]}" --target "$ROCKSDB_NAME=$ROCKSDB_AT"
    stop_all
}

stop_all() {
    local pid
    for pid in "${STARTED_PIDS[@]}"; do
        stop_process "$pid" KILL
    done
    STARTED_PIDS=()
}

measure_journal() {
    say "Starting a stock SYNC_MASTER and its slave"
    start_stock "$OLD" pair PAIR_AT brokerRole=SYNC_MASTER
    local port namesrv=${PAIR_AT%@*}
    free_ports port 4
    start_broker "$OLD" "$SCRATCH/pair-slave" "$((port + 2))" "${namesrv#*:}" pair-broker brokerId=1 brokerRole=SLAVE
    # The master has already registered the broker name, so wait for the slave's address.
    await_registration "${namesrv#*:}" "127.0.0.1:$((port + 2))" "${STARTED_PIDS[-1]}" "$SCRATCH/pair-slave"
    measure journal journal "${JOURNAL[@]}" --target "$OLD_NAME pair=$PAIR_AT"
}

parse_options() {
    OUT='' QUICK='' ONLY='' BINARY=''
    PENDING=(--runs 3 --pending 1000000)
    ORDERS=(--messages 50000 --pending 1000000)
    NAMES=(--messages 20000)
    WARM=(--slice 4s --messages 20000)
    HOLD=(--runs 3 --slice 3s)
    STEADY=(--runs 3 --slice 5s)
    # Enough that a proxy in front of a stock broker falls behind, and sends batches.
    STORM=(--runs 3 --messages 200000)
    MIXED=(--runs 2 --messages 100000)
    RELAY=(--runs 3 --slice 1s --shapes '1x1,4x16,4x64')
    # Small bodies keep ten million messages within 8 GB.
    CANCEL=(--runs 3 --slice 3s --pending 10000000 --body 64B)
    JOURNAL=(--runs 3 --slice 3s --pending 1000000)
    while (($#)); do
        case $1 in
            --quick)
                QUICK=yes
                PENDING=(--quick)
                ORDERS=(--quick)
                NAMES=(--messages 1000)
                WARM=(--quick)
                HOLD=(--quick)
                STEADY=(--quick)
                STORM=(--quick)
                MIXED=(--quick)
                RELAY=(--quick --shapes '1x1,4x16,4x64')
                CANCEL=(--quick)
                JOURNAL=(--quick)
                ;;
            --only)
                [[ ${2:-} == @(cancel|journal) ]] || usage_error "--only accepts only cancel or journal"
                ONLY=$2
                shift
                ;;
            --binary)
                [[ -f ${2:-} && -x $2 ]] || usage_error "--binary needs an executable file"
                BINARY=$2
                shift
                ;;
            --out)
                (($# > 1)) || usage_error "--out needs a file"
                OUT=$2
                shift
                ;;
            --help | -h)
                usage
                exit 0
                ;;
            *) usage_error "unknown option: $1" ;;
        esac
        shift
    done
    [[ -z $ONLY || -n $OUT ]] || usage_error "--only needs --out"
    OUT=${OUT:-$ROOT/docs/reference/benchmarks.md}
}

# finish STATUS: on any way out.
finish() {
    trap - EXIT INT TERM
    (($1 == 0)) || save_logs
    clean_up
    exit "$1"
}

# ticks [FIELD]: of all cores since the machine started; the fourth field is idle time, the eighth went to other guests.
ticks() {
    local -a fields
    read -r -a fields </proc/stat
    if (($# > 0)); then echo "${fields[$1]}"; else (IFS=+; echo "$((${fields[*]:1:8}))"); fi
}

not_quiet() {
    printf 'error: this machine is not quiet: %s. %s stays as it is.\n' "$1" "$OUT" >&2
    exit 75
}

await_quiet() {
    [[ -z $QUICK ]] || return 0
    local idle all busy turn
    for ((turn = 0; turn < 120; turn++)); do
        idle=$(ticks 4) all=$(ticks)
        sleep 5
        busy=$((100 - 100 * ($(ticks 4) - idle) / ($(ticks) - all)))
        ((busy > BUSY)) || return 0
        ((turn % 6 > 0)) || say "Waiting until nothing else uses this machine: $busy % of its time goes elsewhere"
    done
    not_quiet "$busy % of its time goes elsewhere"
}

prepare() {
    prepare_cache
    install_java
    command -v jq >/dev/null || apt_install jq
    [[ $ONLY == cancel ]] || fetch_jars "$OLD"
    [[ $ONLY == journal ]] || fetch_jars "$ROCKSDB-broker"
    [[ -n $ONLY ]] || fetch_jars "$NEW-broker"
    # On a disk, which the usual place for such folders may not be.
    TMPDIR=$CACHE scratch_dir SCRATCH
    mkdir "$SCRATCH"/{old,new,sync,rocksdb,pair}-{namesrv,broker} "$SCRATCH"/{proxy,unbatched,pair-slave}
    PROXY_BINARY=$SCRATCH/rocketmq-timer-proxy
    if [[ -n $BINARY ]]; then cp "$BINARY" "$PROXY_BINARY"; else build_static "$PROXY_BINARY"; fi
    BEGAN_MS=$(now_ms)
}

# start_all: sets the *_AT variables, each an address and the process whose CPU time counts.
start_all() {
    say "Starting the stock brokers and the proxies"
    start_stock "$NEW-broker" new NEW_AT
    start_stock "$NEW-broker" sync SYNC_AT flushDiskType=SYNC_FLUSH
    start_stock "$OLD" old OLD_AT
    start_proxy proxy BOTH_AT
    start_proxy unbatched UNBATCHED_AT --storm-batches off
}

# start_proxy NAME VARIABLE [FLAG...]: in front of the stock 4.x broker.
start_proxy() {
    local line stdout pid
    exec {stdout}< <(
        exec "$PROXY_BINARY" serve --namesrv "${OLD_AT%@*}" --listen 127.0.0.1:0 --admin 127.0.0.1:0 --broker-ports 0 \
            --data-dir "$SCRATCH/$1/data" "${@:3}" 2>"$SCRATCH/$1/stderr.log" </dev/null
    )
    pid=$!
    started "$pid"
    IFS= read -r -t 60 -u "$stdout" line || fail "the proxy did not get ready"
    [[ $line =~ ^ready\ namesrv=([0-9.:]+)\  ]] || fail "not the ready line expected: $line"
    printf -v "$2" '%s@%d' "${BASH_REMATCH[1]}" "$pid"
}

# start_stock VERSION NAME VARIABLE [SETTING...]
start_stock() {
    local namesrv broker
    free_ports namesrv 1
    free_ports broker 4
    start_name_server "$1" "$SCRATCH/$2-namesrv" "$namesrv"
    start_broker "$1" "$SCRATCH/$2-broker" "$((broker + 2))" "$namesrv" "$2-broker" "${@:4}"
    printf -v "$3" '127.0.0.1:%d@%d' "$namesrv" "${STARTED_PIDS[-1]}"
}

# measure NAME ARGUMENTS...: to NAME.json; tables and progress are shown.
measure() {
    say "bench ${*:2}"
    bench "${@:2}" --json >"$SCRATCH/$1.json"
}

bench() {
    "$PROXY_BINARY" bench --data-dir "$SCRATCH" "$@"
}

main "$@"
