#!/usr/bin/env bash
# The proxy beside stock brokers, under one load generator; writes docs/reference/benchmarks.md. See --help.
set -euo pipefail
shopt -s extglob

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
# What a broker is run with that has a machine to itself: all compilers, and a heap that does not hold it up.
# shellcheck disable=SC2034 # cluster.sh reads it
[[ " $* " == *' --quick '* ]] || JVM_PACE=(-Xms1g -Xmx2g)
for file in "$ROOT"/deploy/lib/{report,cache,install,jars,processes,cluster,static_build}.sh \
    "$ROOT"/benches/{setups,measure,parts,goals}.sh; do
    # shellcheck source=/dev/null
    source "$file"
done

# shellcheck disable=SC2153 # parts.sh sets PARTS
usage() {
    cat <<-TEXT
		Usage: benches/compare.sh [--only PART[,PART]] [--goal NAME] [--long] [--quick] [--binary FILE] [--out FILE]

		Measures the proxy in front of stock RocketMQ $OLD, and a stock $ROCKSDB with its RocksDB timer store, all on loopback.
		Writes the results to docs/reference/benchmarks.md. It needs about 30 minutes, a quiet machine and 20 GiB of disk space.

		Each part starts its own brokers, and keeps its results in $CACHE/bench.
		If a part fails, the others still run. The page is written once every part has a result.

		  --only PARTS    repeat these parts, and write the page with the kept results of the others:
		$(printf '%s\n' "${PARTS[*]}" | fold --spaces --width 100 | sed 's/^/                    /; s/ $//')
		  --only page     measure nothing, and write the page
		  --goal NAME     instead, measure one goal for the cost of an order, and print its figures; --out gets the JSON reports
		                    named      CPU time of named orders beside stock $ROCKSDB, at 4,000 and 10,000 a second
		                    keys       the same, with the stock broker's requests
		                    sustained  the highest rate of named orders beside stock $ROCKSDB, each on half of the cores
		                    journal    CPU time of one proxy on stock $OLD, with and without its journal
		                    pair       a journaled pair at 3,000 orders a second, with 5 ms per sync
		                    scale      ten million pending names beside one million; needs 21 GiB of disk space, or 32 with --long
		                    http       cancels by key over HTTP beside the hold rate
		  --long          with --goal scale: run for 24 minutes instead of one
		  --quick         small sizes, to see that it works; the results and the page go to $CACHE/bench-quick
		  --binary FILE   measure this binary instead of building the static one of the packages
		  --out FILE      another file for the page
		  --help          this text

		Data is written to, and removed from, $CACHE
		(ROCKETMQ_TIMER_PROXY_CACHE names another place), which must be on a disk. Stock $ROCKSDB rejects sends once that is 90% full.

		Exit code: 0 measured, 1 something failed, or the proxy delivered a message early or not at all, 64 bad options.
	TEXT
}

main() {
    parse_options "$@"
    trap clean_up EXIT
    exit_on_signals
    BEGAN_MS=$(now_ms)
    RESULTS=$CACHE/bench${QUICK:+-quick}
    mkdir -p "$RESULTS"
    if [[ -n $GOAL ]]; then
        prepare
        run_isolated "goal-$GOAL" measure_goal "$GOAL"
        ((${#FAILED[@]} == 0)) || fail "the goal was not measured"
        [[ -z $OUT ]] || cp "$RESULTS/goal-$GOAL.json" "$OUT"
    else
        [[ $ONLY == page ]] || measure_parts
        write_page
    fi
    say "Done in $(seconds_since "$BEGAN_MS") s"
}

exit_on_signals() {
    trap 'exit 130' INT
    trap 'exit 143' TERM
}

# shellcheck disable=SC2034 # goals.sh reads LONG
parse_options() {
    local part
    OUT='' QUICK='' ONLY='' GOAL='' BINARY='' LONG=''
    while (($#)); do
        case $1 in
            --quick) QUICK=yes ;;
            --long) LONG=yes ;;
            --only)
                [[ ${2:-} == +([a-z-])*(,+([a-z-])) ]] || usage_error "--only needs the names of parts, or page"
                for part in ${2//,/ }; do
                    [[ $2 == page || " ${PARTS[*]} " == *" $part "* ]] || usage_error "unknown part: $part"
                done
                ONLY=$2
                shift
                ;;
            --goal)
                [[ ${2:-} == @(named|keys|sustained|journal|pair|scale|http) ]] || usage_error "--goal needs the name of a goal"
                GOAL=$2
                shift
                ;;
            --binary)
                [[ -f ${2:-} && -x $2 ]] || usage_error "--binary needs an executable file"
                BINARY=$2
                shift
                ;;
            --out)
                [[ -n ${2:-} && -d $(dirname "$2") ]] || usage_error "--out needs a file in an existing directory"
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
    [[ -z $LONG || $GOAL == scale ]] || usage_error "--long needs --goal scale"
    [[ -z $ONLY || -z $GOAL ]] || usage_error "give either --only or --goal"
}

# shellcheck disable=SC2034 # the other files read SLOW_DISK and BUILD
prepare() {
    local linkage=static before
    prepare_cache
    install_java
    command -v jq >/dev/null || apt_install jq
    command -v curl >/dev/null || apt_install curl
    command -v cc >/dev/null || apt_install gcc libc6-dev
    fetch_jars "$OLD"
    fetch_jars "$ROCKSDB-broker"
    TMPDIR=$CACHE scratch_dir SCRATCH
    PROXY_BINARY=$SCRATCH/rocketmq-timer-proxy SLOW_DISK=$SCRATCH/slow_disk FAILED=()
    if [[ -n $BINARY ]]; then cp "$BINARY" "$PROXY_BINARY"; else build_static "$PROXY_BINARY"; fi
    cc -O2 -o "$SLOW_DISK" "$ROOT/benches/slow_disk.c"
    is_static "$PROXY_BINARY" || linkage='dynamically linked'
    BUILD=$(printf '{"linkage": "%s", "hash": "%s"}' "$linkage" "$(hash_of "$PROXY_BINARY")")
    # A host withholds CPU time only from a machine that asks for it.
    before=$(machine_ticks)
    seq "$(nproc)" | xargs --max-procs 0 -I{} timeout 3 sha256sum /dev/zero || true
    say "Steal time with all cores busy for 3 s: $(steal_percent_since "$before")%"
}

measure_parts() {
    local part parts=("${PARTS[@]}")
    prepare
    if [[ -n $ONLY ]]; then IFS=, read -ra parts <<<"$ONLY"; else rm -rf "${RESULTS:?}"/*; fi
    for part in "${parts[@]}"; do
        run_isolated "$part" "part_${part//-/_}"
    done
    ((${#FAILED[@]} == 0)) || fail "not every part was measured; repeat with --only $(commas "${FAILED[@]}")"
}

# run_isolated NAME COMMAND...: with its own processes and scratch directory. The command appends to REPORTS,
# which replaces NAME.json on success. A failure adds NAME to FAILED.
# shellcheck disable=SC2034 # processes.sh reads SCRATCH_DIRS
run_isolated() {
    local status began_ms
    CURRENT_PART=$1 REPORTS=$RESULTS/$1.partial began_ms=$(now_ms)
    say "After $(seconds_since "$BEGAN_MS") s: $CURRENT_PART"
    : >"$REPORTS"
    # A subshell that is part of a condition would ignore errors.
    set +e
    (
        set -e
        SCRATCH_DIRS=()
        trap 'finish_part $?' EXIT
        exit_on_signals
        # On a disk, which the usual place for such folders may not be.
        TMPDIR=$CACHE scratch_dir SCRATCH
        "${@:2}"
    )
    status=$?
    set -e
    if ((status == 0)); then
        mv "$REPORTS" "$RESULTS/$CURRENT_PART.json"
        say "Measured $CURRENT_PART in $(seconds_since "$began_ms") s"
    else
        FAILED+=("$CURRENT_PART")
        say "Failed: $CURRENT_PART"
    fi
}

# finish_part STATUS: on any way out.
finish_part() {
    trap - EXIT INT TERM
    (($1 == 0)) || CACHE=$RESULTS/$CURRENT_PART save_logs || true
    clean_up
    exit "$1"
}

write_page() {
    local part page missing=() reports=() out=$ROOT/docs/reference/benchmarks.md
    [[ -z $QUICK ]] || out=$RESULTS/benchmarks.md
    for part in "${PARTS[@]}"; do
        reports+=("$RESULTS/$part.json")
        [[ -s ${reports[-1]} ]] || missing+=("$part")
    done
    ((${#missing[@]} == 0)) || fail "the page needs further results; measure them with --only $(commas "${missing[@]}")"
    page=$(jq --slurp --raw-output -L "$ROOT/benches" --from-file "$ROOT/benches/report.jq" "${reports[@]}")
    printf '%s\n' "$page" >"${OUT:-$out}"
    say "The highest steal time of each part"
    jq --slurp --raw-output 'group_by(.part)[] | "    \(.[0].part): \(map(.parts[][].steal_percent) | max)%"' "${reports[@]}"
    say "Written to ${OUT:-$out}"
}

commas() {
    local IFS=,
    printf '%s' "$*"
}

main "$@"
