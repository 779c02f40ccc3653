#!/usr/bin/env bash
# Runs the aarch64 tarball under qemu-user, also on a data directory from x86-64.
# Usage: tests/run.sh aarch64 [TARBALL [X86_BINARY]]. By default, it builds both.
set -euo pipefail
shopt -s extglob

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
for part in report cache install jars processes cluster; do
    # shellcheck source=/dev/null
    source "$ROOT/deploy/lib/$part.sh"
done

# serve BINARY: returns once it is ready.
serve() {
    "$1" serve --namesrv "127.0.0.1:$PORT" --listen "$LISTEN" --broker-ports 0 --journal=false --data-dir "$WORK/data" &>>"$WORK/proxy.log" &
    started "$!"
    await "$1" health
}

await() {
    local deadline=$((SECONDS + 120))
    until "$@" &>"$WORK/output"; do
        ((SECONDS < deadline)) || fail "'$*' fails: $(tail "$WORK"/{output,proxy.log})"
        sleep 0.5
    done
}

is_delivered() {
    "$WORK/arm" find --topic Orders "$1" | grep -w delivered
}

trap clean_up EXIT
prepare_cache
scratch_dir WORK
command -v qemu-aarch64 >/dev/null || apt_install qemu-user
if (($# == 0)); then
    "$ROOT/deploy/package.sh" --arch aarch64 --out "$WORK"
    set -- "$WORK"/*.tar.gz
fi
native=${2:-$WORK/native}
[[ -e $native ]] || build_unoptimized "$native" dev
tar --extract --strip-components=1 --file "$1" -C "$WORK"
printf '#!/bin/sh\nexec qemu-aarch64 %q "$@"\n' "$WORK/bin/rocketmq-timer-proxy" >"$WORK/arm"
chmod +x "$WORK/arm"
say "Starting it with pages of 64 KiB"
QEMU_PAGESIZE=65536 "$WORK/arm" --version
"$ROOT/deploy/quickstart.sh" --binary "$WORK/arm"

say "Delivering the messages of a directory from x86-64"
free_ports PORT 8
LISTEN=127.0.0.1:$((PORT + 1))
export ROCKETMQ_TIMER_PROXY_ADMIN=127.0.0.1:$((PORT + 2))
start_name_server 4.9.7 "$WORK/namesrv" "$PORT"
start_broker 4.9.7 "$WORK/broker" $((PORT + 6)) "$PORT" broker-a
serve "$native"
for delay in 10m 5h 300d; do
    "$native" send --namesrv "$LISTEN" --topic Orders --delay "$delay" --keys "order-$delay"
done
await compgen -G "$WORK/data/far/*.slot"
stop_process "$!"
"$WORK/arm" verify "$WORK/data"
serve "$WORK/arm"
for key in order-{10m,5h,300d}; do
    "$WORK/arm" reschedule --topic Orders "$key" --due 0s
    await is_delivered "$key"
done
say "OK: the aarch64 tarball works"
