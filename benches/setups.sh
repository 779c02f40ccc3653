# shellcheck shell=bash
# The systems that are measured. Part of compare.sh.
# shellcheck disable=SC2034 # the other files read these variables

readonly OLD=4.9.7 ROCKSDB=5.5.0 BODY=512B
# The arguments of slow_disk.c: milliseconds per sync, IOPS and MB/s.
readonly CLOUD_DISK=(5 3000 100)
# The command that runs a proxy, if any.
LAUNCHER=()
BROKER_PIDS=()
# The name of the running setup in the tables, and the arguments that make `bench` use it.
# A target that is named just "proxy" would make `bench` fail at a rate that it does not sustain.
SETUP='' TARGETS=()

set_up_stock() {
    local broker_at
    start_stock "$ROCKSDB-broker" broker_at timerRocksDBEnable=true timerStopEnqueue=true
    SETUP="stock $ROCKSDB" TARGETS=(--target "stock=$broker_at")
    warm_up 8000
}

set_up_default() {
    set_up_one_proxy '**one proxy (default)**' --name lone
}

set_up_no_journal() {
    set_up_one_proxy 'one proxy, no journal' --journal=false
}

# set_up_one_proxy SETUP FLAG...: also sets CLUSTER_AT and PROXY_AT.
set_up_one_proxy() {
    start_stock "$OLD" CLUSTER_AT
    start_proxy proxy PROXY_AT "${@:2}"
    SETUP=$1 TARGETS=(--target "proxy alone=$PROXY_AT" --target "bypass=$CLUSTER_AT")
    warm_up 5000
}

set_up_pair() {
    local port a_at b_at
    local -a LAUNCHER=("$SLOW_DISK" "${CLOUD_DISK[@]}")
    start_replicated_broker
    free_ports port 2
    ADMIN_PORT=$((port + 1)) start_proxy b b_at --name b --standby-for a --peers "127.0.0.1:$port"
    ADMIN_PORT=$port start_proxy a a_at --name a --standby-for b --peers "127.0.0.1:$((port + 1))"
    SETUP="pair, ${CLOUD_DISK[0]} ms per sync"
    TARGETS=(--target "proxy pair=$a_at" --target "proxy peer=$b_at" --target "bypass=$CLUSTER_AT")
    warm_up 2000
}

# start_replicated_broker: sets CLUSTER_AT.
start_replicated_broker() {
    start_stock "$OLD" CLUSTER_AT brokerRole=SYNC_MASTER
    local port namesrv=${CLUSTER_AT%@*}
    free_ports port 4
    start_broker "$OLD" "$SCRATCH/slave" "$((port + 2))" "${namesrv#*:}" broker brokerId=1 brokerRole=SLAVE
    BROKER_PIDS+=("${STARTED_PIDS[-1]}")
    # The master has already registered the broker name, so wait for the slave's address.
    await_registration "${namesrv#*:}" "127.0.0.1:$((port + 2))" "${STARTED_PIDS[-1]}" "$SCRATCH/slave"
}

# start_stock VERSION VARIABLE [SETTING...]: sets the variable to the name server's address and the broker's process.
start_stock() {
    local namesrv broker
    say "Starting a stock ${1%-broker}"
    free_ports namesrv 1
    start_name_server "$1" "$SCRATCH/namesrv" "$namesrv"
    free_ports broker 4
    start_broker "$1" "$SCRATCH/master" "$((broker + 2))" "$namesrv" broker "${@:3}"
    BROKER_PIDS+=("${STARTED_PIDS[-1]}")
    printf -v "$2" '127.0.0.1:%d@%d' "$namesrv" "${STARTED_PIDS[-1]}"
}

# start_proxy DIRECTORY VARIABLE [FLAG...]: in front of CLUSTER_AT. Sets the variable to the proxy's address and
# process, and ADMIN_AT to its admin address.
start_proxy() {
    local line stdout pid
    mkdir -p "$SCRATCH/$1"
    exec {stdout}< <(
        exec "${LAUNCHER[@]}" "$PROXY_BINARY" serve --namesrv "${CLUSTER_AT%@*}" --listen 127.0.0.1:0 --broker-ports 0 \
            --admin "127.0.0.1:${ADMIN_PORT:-0}" --data-dir "$SCRATCH/$1/data" "${@:3}" 2>>"$SCRATCH/$1/stderr.log" </dev/null
    )
    pid=$!
    started "$pid"
    IFS= read -r -t 60 -u "$stdout" line || fail "the proxy did not get ready"
    [[ $line =~ ^ready\ namesrv=([0-9.:]+)\ .*admin=([0-9.:]+) ]] || fail "not the ready line expected: $line"
    # A launcher runs the proxy as its only child.
    ((${#LAUNCHER[@]} == 0)) || pid=$(tr -d ' ' <"/proc/$pid/task/$pid/children")
    printf -v "$2" '%s@%d' "${BASH_REMATCH[1]}" "$pid"
    ADMIN_AT=${BASH_REMATCH[2]}
}

# warm_up RATE: a broker is several times slower until its JVM has compiled the code for this load.
warm_up() {
    say "Warming up"
    bench orders --mix usual --rate "$(sized "$1" 100)" --duration "$(sized 15s 1s)" --body "$BODY" "${TARGETS[@]}" \
        >>"$SCRATCH/warm-up.log" 2>&1
}

# fill COUNT: leaves that many messages pending, which are due on the next day.
fill() {
    say "Sending the pending messages"
    bench orders --mix usual --pending "$(sized "$1" 2000)" --rate 10 --duration 1s --body "$BODY" "${TARGETS[@]}" \
        >>"$SCRATCH/fill.log" 2>&1
}
