# shellcheck shell=bash
# The capacity of several setups, and two and four times that load. Part of compare.sh; needs orders.sh.

# measure_overload: writes overload.json, with three rows for each setup.
measure_overload() {
    local load
    cc -O2 -o "$SCRATCH/slow_disk" "$ROOT/benches/slow_disk.c"
    for load in named unnamed batches http; do
        measure_flood "local disk" "$load"
    done
    on_disk "${CLOUD_DISK[@]}" measure_flood "5 ms per sync" named
    on_disk "${HARD_DISK[@]}" measure_flood "hard disk" named

    for load in named unnamed batches; do
        start_replicated_broker
        start_journaled_pair
        measure_pair_flood "journaled pair on $OLD_NAME, local disk" "$load"
    done
    start_replicated_broker
    on_disk "${CLOUD_DISK[@]}" start_journaled_pair
    measure_pair_flood "journaled pair on $OLD_NAME, 5 ms per sync" named
    start_rocksdb_broker
    measure_flood "$ROCKSDB_NAME, local disk" named --target "$ROCKSDB_NAME=$ROCKSDB_AT"
    stop_all
    jq --slurp '.[0] + {parts: {overload: map(.parts.overload[])}}' "$SCRATCH/floods.json" >"$SCRATCH/overload.json"
}

# measure_flood SETUP LOAD [ARGUMENT...]
measure_flood() {
    say "Overload: $1, $2"
    measure flood overload --load "$2" --body 512B "${OVERLOAD[@]}" "${@:3}"
    jq --arg setup "$1" --arg load "$2" '.parts.overload[] += {setup: $setup, load: $load}' "$SCRATCH/flood.json" \
        >>"$SCRATCH/floods.json"
}

# measure_pair_flood SETUP LOAD: also removes the pair, whose messages would burden the next run.
measure_pair_flood() {
    measure_flood "$1" "$2" --target "proxy pair=$GROUP_AT" --target "proxy b=$GROUP_PEER_AT" --target "bypass=$PAIR_AT"
    stop_all
    rm -rf "${SCRATCH:?}"/{a,b}
}
