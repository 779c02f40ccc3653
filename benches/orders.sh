# shellcheck shell=bash
# The order mix on several kinds of disk. Part of compare.sh.

# The arguments of slow_disk.c: milliseconds per sync, IOPS and MB/s.
readonly CLOUD_DISK=(5 3000 100) SLOW_CLOUD_DISK=(10 3000 100) HARD_DISK=(8 150 100)

# measure_orders: writes orders.json, with one row for each setup.
measure_orders() {
    cc -O2 -o "$SCRATCH/slow_disk" "$ROOT/benches/slow_disk.c"
    measure_mix "local disk, 1,000,000 pending" usual 2000 "${PENDING[@]}"
    on_disk "${CLOUD_DISK[@]}" measure_mix "5 ms per sync" usual 1000 --pending 1
    beside_busy_cpus measure_mix "beside a bulk send and busy CPUs" bulk 500 --pending 1
    on_disk "${SLOW_CLOUD_DISK[@]}" measure_mix "pair, 10 ms per sync, wide" pair 200 --pending 1
    on_disk "${HARD_DISK[@]}" measure_mix "hard disk, wide" wide 50 --pending 1

    start_replicated_broker
    on_disk "${CLOUD_DISK[@]}" start_journaled_pair
    measure_warm_mix "journaled pair on $OLD_NAME, 5 ms per sync" 200 "proxy=$GROUP_AT" --target "bypass=$PAIR_AT"
    stop_all
    start_stock "$OLD" old OLD_AT
    warm_up --target "$OLD_NAME=$OLD_AT"
    start_proxy orders BOTH_AT "$OLD_AT" 0
    measure_warm_mix "$BOTH_NAME, local disk" 2000 "proxy=$BOTH_AT" --target "bypass=$OLD_AT"
    stop_all
    start_rocksdb_broker
    measure_warm_mix "$ROCKSDB_NAME, local disk" 2000 "$ROCKSDB_NAME=$ROCKSDB_AT"
    stop_all
    jq --slurp '.[0] + {parts: {orders: map(.parts.orders[])}}' "$SCRATCH/mixes.json" >"$SCRATCH/orders.json"
}

# measure_mix SETUP MIX RATE [ARGUMENT...]
measure_mix() {
    local -a duration=(--duration "$MIX_DURATION")
    [[ $* != *--duration* ]] || duration=()
    measure mix orders --mix "$2" --rate "$3" --body 512B "${duration[@]}" "${@:4}"
    jq --arg setup "$1" '.parts.orders[].setup = $setup' "$SCRATCH/mix.json" >>"$SCRATCH/mixes.json"
    cp "$SCRATCH/mixes.json" "$CACHE/logs/bench-mixes.json"
}

# measure_warm_mix SETUP RATE TARGET [ARGUMENT...]
measure_warm_mix() {
    warm_up_for_orders "$2" --target "$3"
    measure_mix "$1" usual "$2" --target "$3" "${@:4}"
}

# warm_up_for_orders RATE ARGUMENT...: lets the broker's JVM compile the code for this load.
warm_up_for_orders() {
    bench orders --mix usual --rate "$1" --duration 15s "${@:2}" >>"$SCRATCH/warm.log" 2>&1
}

# on_disk MILLISECONDS IOPS MB_PER_S COMMAND...: slows the disks of the proxies that the command starts.
on_disk() {
    # shellcheck disable=SC2034 # compare.sh reads it
    local -a LAUNCHER=("$SCRATCH/slow_disk" "${@:1:3}")
    "${@:4}"
}

beside_busy_cpus() {
    local core
    for ((core = 0; core < $(nproc); core++)); do
        sha256sum /dev/zero &
        started $!
    done
    "$@"
    stop_all
}

# start_journaled_pair: sets GROUP_AT, GROUP_PEER_AT and GROUP_ADMIN.
start_journaled_pair() {
    local port
    free_ports port 2
    # shellcheck disable=SC2034 # overload.sh reads it
    GROUP_ADMIN=127.0.0.1:$port
    mkdir "$SCRATCH"/{a,b}
    start_proxy b GROUP_PEER_AT "$PAIR_AT" "$((port + 1))" --journal --name b --standby-for a --peers "127.0.0.1:$port"
    start_proxy a GROUP_AT "$PAIR_AT" "$port" --journal --name a --standby-for b --peers "127.0.0.1:$((port + 1))"
}
