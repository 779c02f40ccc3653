# shellcheck shell=bash
# The parts of the published page, in the order of its rows. Part of compare.sh.

# shellcheck disable=SC2034 # compare.sh reads it
readonly PARTS=(steady-{stock,default,no-journal,named,pair} sustained-{stock,default,no-journal,pair}
    overload-{stock,default,pair} backlog burst-relay journal)
readonly MAX_SEARCH_RUNS=4

part_steady_stock() {
    set_up_stock
    measure_steady keys
}

part_steady_default() {
    set_up_default
    measure_steady keys
}

part_steady_no_journal() {
    set_up_no_journal
    measure_steady keys
}

part_steady_named() {
    set_up_default
    measure_steady usual
}

part_steady_pair() {
    set_up_pair
    measure_steady keys
}

# measure_steady MIX
measure_steady() {
    measure orders --mix "$1" --rate "$(sized 2000 100)" --duration "$(sized 60s 2s)" --body "$BODY" "${TARGETS[@]}"
}

# An empty store favours the broker.
part_sustained_stock() {
    set_up_stock
    search_sustained_rate keys 10000
}

part_sustained_default() {
    set_up_default
    fill 1000000
    search_sustained_rate usual 6400
}

part_sustained_no_journal() {
    set_up_no_journal
    fill 1000000
    search_sustained_rate usual 9600
}

part_sustained_pair() {
    set_up_pair
    fill 1000000
    search_sustained_rate usual 2400
}

# search_sustained_rate MIX FIRST_RATE: steps up or down until the result changes, and then bisects to within 15%.
search_sustained_rate() {
    local rate run passed=0 failed=0
    rate=$(sized "$2" 100)
    for ((run = 0; run < $(sized "$MAX_SEARCH_RUNS" 2); run++)); do
        record orders --mix "$1" --rate "$rate" --duration "$(sized 30s 1s)" --body "$BODY" "${TARGETS[@]}"
        if last_report '.parts.orders[0] | is_sustained'; then passed=$rate; else failed=$rate; fi
        if ((failed == 0)); then
            rate=$((passed * 5 / 4))
        elif ((passed == 0)); then
            rate=$((failed * 3 / 4))
        elif ((failed * 100 > passed * 115)); then
            rate=$(((passed + failed) / 2))
        else
            break
        fi
    done
}

part_overload_stock() {
    set_up_stock
    measure_floods named 10000
}

part_overload_default() {
    set_up_default
    measure_floods named 8000
    measure_floods unnamed 25000
}

part_overload_pair() {
    set_up_pair
    measure_floods named 3000
}

# measure_floods LOAD RATE: offers that rate, and two and four times as much. Without the targets' processes, `bench`
# confines none of them to half of the cores, so that all setups have the same.
measure_floods() {
    measure overload --load "$1" --capacity "$(sized "$2" 100)" --duration "$(sized 10s 1s)" --pending 1 --body "$BODY" \
        "${TARGETS[@]%@*}"
}

# `bench pending` has neither a journal nor a figure for the disk space.
part_backlog() {
    local before memory_kib disk_kib began_ms start_ms pending
    set_up_default
    before=$(machine_ticks)
    fill 2000000
    await_idle
    memory_kib=$(awk '/^RssAnon:/ { print $2 }' "/proc/${PROXY_AT#*@}/status")
    pending=$(curl --silent --show-error --fail --noproxy '*' "http://$ADMIN_AT/metrics" |
        awk '$1 == "rocketmq_timer_proxy_store_pending" { print $2 }')
    stop_process "${PROXY_AT#*@}" KILL
    sync --file-system "$SCRATCH"
    disk_kib=$(du --summarize --block-size 1K "$SCRATCH/proxy/data" | cut -f 1)
    # This evicts the files from the page cache.
    find "$SCRATCH/proxy/data" -type f -exec dd if={} iflag=nocache count=0 status=none \;
    began_ms=$(now_ms)
    start_proxy proxy PROXY_AT --name lone
    start_ms=$(($(now_ms) - began_ms))
    jq --null-input --compact-output --arg part "$CURRENT_PART" --argjson build "$BUILD" --arg setup "$SETUP" \
        --argjson steal_percent "$(steal_percent_since "$before")" --argjson pending "$pending" \
        --argjson memory_kib "$memory_kib" --argjson disk_kib "$disk_kib" --argjson start_ms "$start_ms" \
        '{$part, $build, parts: {backlog: [{$setup, $steal_percent, $pending, $memory_kib, $disk_kib, $start_ms}]}}' >>"$REPORTS"
}

part_burst_relay() {
    set_up_default
    local -a proxy=(--target "proxy alone=$PROXY_AT")
    measure relay --runs 1 --slice "$(sized 1750ms 50ms)" --shapes 1x1,4x16 --body "$BODY" --target "direct=$CLUSTER_AT" "${proxy[@]}"
    # With one short slice, each subject gets one burst.
    measure storm --runs 1 --slice 250ms --messages "$(sized 100000 1000)" --body "$BODY" "${proxy[@]}"
}

# The page has only the takeovers, so the scenario's other cases are as short as they can be.
part_journal() {
    start_replicated_broker
    SETUP='owner and standby'
    measure journal --runs 1 --slice 250ms --shapes 1x32 --pending "$(sized 500000 2000)" --body "$BODY" --target "stock=$CLUSTER_AT"
}
