#!/usr/bin/env bash
# Runs the commands of docs/guide/production.md as written, with the Debian package, stock RocketMQ and Prometheus.
# Each host has its own network and mount namespace. Only systemctl and scp are substitutes. Needs root.
# Usage: tests/run.sh walkthrough [BINARY]; the default is a debug build.
set -euo pipefail
shopt -s extglob

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
for part in report cache install jars processes cluster; do
    # shellcheck source=/dev/null
    source "$ROOT/deploy/lib/$part.sh"
done
# shellcheck source=tests/scripts/lib/hosts.sh
source "$ROOT/tests/scripts/lib/hosts.sh"

readonly A=10.0.0.7 B=10.0.0.8 MONITOR=10.0.0.9
readonly SETTINGS=/etc/default/$NAME TOKENS=/etc/$NAME/tokens

# blocks_of NUMBER: the code blocks under that heading, each followed by a zero byte.
blocks_of() {
    local fence='```'
    sed -n "/^## $1\\./,/^## /p" "$PAGE" | sed -n "/^${fence}sh/,/^$fence/p" | sed -z "s/${fence}sh\\n//g; s/$fence\\n/\\x00/g"
}

# run_step NUMBER: runs the blocks under that heading, and leaves what they print in $OUTPUT.
run_step() {
    local block hosts host
    OUTPUT=$WORK/step-$1.log
    while IFS= read -r -d '' block; do
        hosts=${block%%$'\n'*}
        for host in ${hosts//[#,]/}; do
            say "Step $1 on $host, after $SECONDS s"
            on "$host" "$block" | tee -a "$OUTPUT" || fail "these commands failed on $host: $block"
        done
    done < <(blocks_of "$1")
    [[ -e $OUTPUT ]] || fail "step $1 has no commands"
}

# try ADDRESS SCRIPT EXIT_CODE PATTERN: restores the settings afterwards.
try() {
    local status=0
    OUTPUT=$WORK/try.log
    on "$1" "cp -p $SETTINGS settings.saved; cp -p $TOKENS tokens.saved"
    on "$1" "$2" >"$OUTPUT" || status=$?
    on "$1" "cp -p settings.saved $SETTINGS; cp -p tokens.saved $TOKENS"
    ((status == $3)) || fail "'$2' exited with $status: $(<"$OUTPUT")"
    expect "$4"
}

# What only an installed package on a network can show.
check_packaged_settings() {
    local unprivileged='setpriv --reuid nobody --regid nogroup --clear-groups'
    say "Trying mistakes in the packaged settings"
    try $A "chmod 600 $TOKENS; $NAME check" 1 '^bad +tokens: .*Permission denied'
    try $A "echo ROCKETMQ_TIMER_PROXY_ADMIN=127.0.0.1:9878 >>$SETTINGS; $NAME check" 1 "^bad +peer $B.*loopback"
    try $A "echo export ROCKETMQ_TIMER_PROXY_GRACE=5s >>$SETTINGS; $NAME check" 1 '^bad +settings: .*systemd ignores'
    try $A "$NAME check --name b" 1 '^bad +--listen .*check --name'
    try $A "$NAME check --namesrv 10.0.0.1:9876 --data-dir other" 0 '--listen 127.0.0.1:9877: free'
    try $A "$NAME serve" 64 '--namesrv'
    try $A "$NAME status --admin $B:9878" 1 'a token is required'
    try $A "$NAME peers --admin $B:9878 --token-file $TOKENS" 0 "$A:9878 +reachable"
    try $A "$NAME audit Orders" 0 'no message was delivered early'
    try $A "$unprivileged $NAME health" 0 'live: true'
    try $A "$unprivileged $NAME status" 1 "$TOKENS: Permission denied"
    try $A "chmod 600 $SETTINGS; $unprivileged $NAME health --admin $A:9878" 0 'live: true'
}

run_page() {
    local host step
    PAGE=$ROOT/docs/guide/production.md
    [[ $(grep -c '^## ' "$PAGE") == 8 ]] || fail "the page no longer has the 8 steps that this test runs"
    create_network
    start_rocketmq
    for host in $A $B $MONITOR; do
        create_host "$host"
    done
    on $MONITOR "cp -a '$CACHE'/promtool/{etc,usr} /; cp -a '$CACHE'/promtool/lib /usr/
        id prometheus &>/dev/null || useradd --system prometheus; install -d -o prometheus /var/lib/prometheus"
    SECONDS=0
    for step in 1 2 3 4; do
        run_step $step
    done
    expect "^warn +peer $B:9878: unreachable"
    expect "^ok +peer $B:9878"
    expect '^ok +running proxy'
    run_step 5
    expect '"outcome":"never"'
    expect '"complete":true'
    run_step 6
    expect "$A:9878.* => 1 "
    expect "$B:9878.* => 1 "
    say "A monitored pair is running after $SECONDS s"
    on $A "$NAME send --topic Orders --keys kept --delay 1d"
    run_step 7
    expect "^proxy +$A:9878"
    expect '^a .* b +owner'
    expect '^state +delivered'
    expect TimerProxyDown
    expect '^a .* a +owner'
    # At least 30 of the producer's 40 sends succeed in a row.
    expect '^ +[34][0-9] ok$'
    run_step 8
    expect '^b .* b +owner'
    for host in $A $B; do
        try "$host" "dpkg-query --show $NAME" 0 '\+next$'
        # A process of the old package would have "(deleted)" here.
        try "$host" "readlink /proc/\$(cat /run/$NAME/pid)/exe" 0 "/$NAME\$"
        try "$host" "$NAME find kept" 0 '^state +pending'
    done
    check_packaged_settings
    say "The walkthrough works"
}

if is_isolated; then
    run_page
else
    prepare_packages "$@"
    fetch_prometheus
    run_isolated
fi
