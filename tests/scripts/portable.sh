#!/usr/bin/env bash
# Runs the quickstart with the release tarball, in a root file system that has no libraries and
# with only the system calls of Linux 3.10. The name server is found by a host name. Needs root.
#
# Usage: tests/run.sh portable [TARBALL]. Without a tarball, deploy/package.sh builds one.
set -euo pipefail
shopt -s extglob

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
for part in report cache install processes; do
    # shellcheck source=/dev/null
    source "$ROOT/deploy/lib/$part.sh"
done

((EUID == 0)) || fail "chroot needs root"
prepare_cache
scratch_dir SCRATCH
trap clean_up EXIT
if (($# == 0)); then
    "$ROOT/deploy/package.sh" --out "$SCRATCH"
    set -- "$SCRATCH"/*.tar.gz
fi
(cd "$(dirname "$1")" && sha256sum --check "$(basename "$1").sha256")

mkdir -p "$SCRATCH"/root/{usr,etc,dev}
tar --extract --strip-components=1 --file "$1" -C "$SCRATCH/root/usr"
compgen -G "$SCRATCH/root/usr/share/doc/*/libraries/crates/tokio-1.*/LICENSE" >/dev/null || fail "the crates' licenses are missing"
say "Starting the proxy with nothing but the tarball's files"
exec {output}< <(exec chroot "$SCRATCH/root" /usr/bin/rocketmq-timer-proxy serve --namesrv 127.0.0.1:1 \
    --listen 127.0.0.1:0 --admin 127.0.0.1:0 --broker-ports 0 --journal=false --data-dir /data 2>"$SCRATCH/log")
proxy=$!
started "$proxy"
read -r -t 30 -u "$output" || fail "no ready line: $(cat "$SCRATCH/log")"
stop_process "$proxy"

# Without getrandom, which came in 3.17, random numbers come from here.
mknod "$SCRATCH/root/dev/urandom" c 1 9
echo '127.0.0.1 namesrv.test' >"$SCRATCH/root/etc/hosts"
# If the binary followed this file, it would need a plugin and never read /etc/hosts.
echo 'hosts: myhostname' >"$SCRATCH/root/etc/nsswitch.conf"

command -v cc >/dev/null || apt_install gcc libc6-dev
cc -Wall -Wextra -Werror -o "$SCRATCH/old_kernel" "$ROOT/tests/portable/old_kernel.c"
cat >"$SCRATCH/proxy" <<'SCRIPT'
#!/usr/bin/env bash
[[ $* != 'serve --namesrv '* ]] || set -- serve --namesrv "namesrv.test:${3#*:}" "${@:4}"
exec "${0%/*}/old_kernel" chroot "${0%/*}/root" /usr/bin/rocketmq-timer-proxy "$@"
SCRIPT
chmod +x "$SCRATCH/proxy"
"$ROOT/deploy/quickstart.sh" --binary "$SCRATCH/proxy"
compgen -G "$SCRATCH/root/${TMPDIR:-/tmp}/*/proxy/data/timerlog/*.log" >/dev/null || fail "the proxy did not run in the bare root"
say "OK: the tarball needs no library and no system call newer than Linux 3.10"
