# shellcheck shell=bash
# The goals for the cost of an order, one at a time. Part of compare.sh.

# measure_goal NAME: prints the figures.
measure_goal() {
    # The goals are for cancels after 1 to 20 s.
    MIX_DURATION=$(sized 30s 3s) PENDING=(--pending "$(sized 1000000 2000)")
    case $1 in
        named) compare_with_stock names ;;
        keys) compare_with_stock keys ;;
        *) "measure_goal_$1" ;;
    esac
}

# measure_mix SETUP MIX RATE [ARGUMENT...]
measure_mix() {
    SETUP=$1 measure orders --mix "$2" --rate "$3" --body "$BODY" --duration "$MIX_DURATION" "${@:4}"
}

# compare_with_stock MIX: the stock broker needs more than one of two cores, so neither side is confined.
compare_with_stock() {
    local rate rates=(4000 10000)
    [[ -z $QUICK ]] || rates=(100)
    # Before the broker runs on this machine.
    for rate in "${rates[@]}"; do
        measure_mix "proxy at $rate" "$1" "$rate" "${PENDING[@]}"
    done
    set_up_stock
    for rate in "${rates[@]}"; do
        measure_mix "stock at $rate" usual "$rate" "${TARGETS[@]}"
    done
    print_mixes
    for rate in "${rates[@]}"; do
        print_ratio cpu_us_per_order "proxy at $rate" "stock at $rate" "at most 0.5"
    done
}

# The overload scenario splits the cores.
measure_goal_sustained() {
    local -a search=(overload --load named --rate "$(sized 4000 100)" --duration "$(sized 12s 2s)" --body "$BODY")
    SETUP=proxy measure "${search[@]}" "${PENDING[@]}"
    set_up_stock
    # An empty store favours the broker.
    SETUP=stock measure "${search[@]}" --pending 1 "${TARGETS[@]}"
    print_figures offered_per_s confirmed_p99_ms cpu_us_per_order generator_cores
    print_ratio offered_per_s proxy stock "at least 2"
}

measure_goal_journal() {
    local rate without_at=''
    rate=$(sized 4000 100)
    set_up_default
    start_proxy without without_at --journal=false
    local -a with=("with a journal" usual "$rate" "${TARGETS[@]}" --split-cores)
    local -a without=(without usual "$rate" --target "proxy=$without_at" --target "bypass=$CLUSTER_AT" --split-cores)
    # This order cancels a drift of the machine's speed. The pending messages stay for the second turn.
    measure_mix "${with[@]}" "${PENDING[@]}"
    measure_mix "${without[@]}" "${PENDING[@]}"
    measure_mix "${without[@]}"
    measure_mix "${with[@]}"
    print_mixes
    print_ratio cpu_us_per_order "with a journal" without "at most 1.5"
}

measure_goal_pair() {
    local rate
    rate=$(sized 3000 100)
    set_up_pair
    measure_mix "pair at $rate" usual "$rate" "${TARGETS[@]}" "${PENDING[@]}"
    print_mixes
    echo "goal: nothing refused, p99 under 100 ms, and at most 300 us per order"
}

measure_goal_scale() {
    local rate=4000 few=1000000 many=10000000
    MIX_DURATION=$(sized 1m 3s)
    [[ -z $QUICK ]] || rate=100 few=1000 many=10000
    measure_mix "few names" names "$rate" --pending "$few" --split-cores
    # The last third of this run has 20 minutes of log on average.
    [[ -z $LONG ]] || MIX_DURATION=24m
    measure_mix "many names" names "$rate" --pending "$many" --split-cores
    print_mixes
    print_figures ready_s indexed_s idle_memory_mib timerlog_segments
    print_ratio steady_cpu_us_per_order "many names" "few names" "at most 1.2"
    local added_mib
    added_mib="$(mean_of idle_memory_mib "many names") - $(mean_of idle_memory_mib "few names")"
    printf 'bytes of memory for each name: %.1f (goal: at most 32, and ready_s under 1)\n' \
        "$(jq --null-input "($added_mib) * 1048576 / ($many - $few)")"
}

measure_goal_http() {
    local -a turns=(--runs 2 --slice 1500ms "${PENDING[@]}")
    [[ -z $QUICK ]] || turns=()
    SETUP=proxy measure cancel "${turns[@]}" --body 64B --split-cores
    print_figures accepted_per_s cpu_us_per_hold generator_us_per_hold
    print_figures http_cancels_per_s cpu_us_per_http_cancel generator_us_per_http_cancel
    jq --raw-output '.bars[] | select(.what == "cancels by key over HTTP, relative to the hold rate")
        | "\(.what): \(.seen * 100 | round / 100) (goal: at least 0.35)"' "$REPORTS"
}

print_mixes() {
    print_figures cpu_us_per_order steady_cpu_us_per_order generator_cores hold_p99_ms cancel_p99_ms refused refused_cancels
}

# print_figures FIGURE...: one line for each report, from its first row.
print_figures() {
    jq --raw-output '.parts[][0] | .figures as $figures
        | [$ARGS.positional[] | "\(.) \($figures[.] | if type == "object" then .median * 100 | round / 100 else . end)"] as $texts
        | "\(.setup): \($texts | join(", "))"' "$REPORTS" --args "$@"
}

# mean_of FIGURE SETUP
mean_of() {
    jq --slurp --arg figure "$1" --arg setup "$2" \
        'map(.parts[][0] | select(.setup == $setup) | .figures[$figure].median) | add / length' "$REPORTS"
}

# print_ratio FIGURE SETUP OTHER_SETUP GOAL
print_ratio() {
    printf '%s, %s / %s: %.2f (goal: %s)\n' "$1" "$2" "$3" "$(jq --null-input "$(mean_of "$1" "$2") / $(mean_of "$1" "$3")")" "$4"
}
