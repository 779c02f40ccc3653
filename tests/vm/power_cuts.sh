# shellcheck shell=bash
# Cuts the power of proxies without a journal. The ledgers are outside the guest.

readonly CUTS=${ROCKETMQ_TIMER_PROXY_TEST_CUTS:-25}
STORES=(ext4 xfs async)

# exec_orders send|audit INDEX: replaces the shell.
exec_orders() {
    exec python3 "$ROOT/tests/vm/orders.py" "$1" "$GUEST_ADDRESS" "9${2}77" "${STORES[$2]}"
}

boot_proxies() {
    local index
    boot_guest "${STORES[@]/%/.img}"
    for index in "${!STORES[@]}"; do
        await_guest curl -fsS --noproxy '*' -m 2 "http://$GUEST_ADDRESS:9${index}78/ready"
    done
}

# cut_under_load NUMBER
cut_under_load() {
    local index
    local -a senders
    rm -f pause-cancels
    for index in "${!STORES[@]}"; do
        exec_orders send "$index" &
        senders[index]=$!
        disown
    done
    await_orders $(($1 % 5 ? 50 + RANDOM % 100 : 1000))
    if (($1 % 2)); then
        # Each cancel syncs the log, which would hide that a hold does not.
        touch pause-cancels
        await_orders 20
    fi
    cut_power
    kill "${senders[@]}"
}

# await_orders COUNT: waits until each proxy has acknowledged this many more.
await_orders() {
    local index
    local -a goals
    for index in "${!STORES[@]}"; do
        goals[index]=$(($(count_orders "$index") + $1))
    done
    for index in "${!STORES[@]}"; do
        await_guest has_orders "$index" "${goals[index]}"
    done
}

count_orders() {
    grep -c ^held "${STORES[$1]}.ledger" || true
}

has_orders() {
    (($(count_orders "$1") >= $2))
}

test_power_cuts() {
    local cut
    cd "$WORK" || return
    echo "operators full $(openssl rand -hex 16)" >tokens
    chmod 600 tokens
    share_files proxies "$(command -v "$NAME")" tokens
    touch "${STORES[@]/%/.ledger}"
    truncate -s 8G "${STORES[@]/%/.img}"
    mkfs.ext4 -q ext4.img
    mkfs.ext4 -q async.img
    mkfs.xfs -q xfs.img
    boot_proxies
    for ((cut = 1; cut <= CUTS; cut++)); do
        cut_under_load "$cut"
        say "Power cut $cut of $CUTS, after $SECONDS s"
        boot_proxies
        if [[ -v 'STORES[2]' ]] && ! exec_orders audit 2 | tee "$OUTPUT"; then
            expect ' [1-9][0-9]* (lost|cancels undone)'
            unset 'STORES[2]'
        fi
    done
    [[ ! -v 'STORES[2]' ]] || fail "the test does not notice --flush async"
    (exec_orders audit 0)
    (exec_orders audit 1)
    cut_power
}
