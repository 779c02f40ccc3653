#!/usr/bin/env bash
# Runs the release in a QEMU guest, beside stock RocketMQ. Needs root and micromamba.
# Usage: tests/run.sh vm [BINARY [power_cuts|compose|kubelet]...]; the default is a release build and all parts.
set -euo pipefail
shopt -s extglob inherit_errexit

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
for part in "$ROOT"/deploy/lib/{report,cache,install,conda,jars,processes,cluster,static_build}.sh \
    "$ROOT"/tests/{scripts/lib/hosts,kubernetes/control_plane}.sh "$ROOT"/tests/vm/*.sh; do
    # shellcheck source=/dev/null
    source "$part"
done

prepare() {
    local binary=${1:-}
    trap clean_up EXIT
    prepare_cache
    hash buildah jq python3 mmdebstrap qemu-system-x86_64 mkfs.{ext4,xfs} 2>/dev/null ||
        apt_install buildah jq python3 mmdebstrap qemu-system-x86 e2fsprogs xfsprogs
    install_helm
    install_control_plane
    with_cache_lock conda_install docker-compose 5.5.1
    with_cache_lock build_guest
    if [[ -z $binary ]]; then
        scratch_dir SCRATCH
        binary=$SCRATCH/binary
        build_static "$binary"
    fi
    use_private_image_store
    prepare_packages "$binary" --image
}

if is_isolated; then
    # shellcheck disable=SC2034 # the parts use it
    OUTPUT=$WORK/command.log
    create_network
    ip tuntap add guest mode tap
    ip link set guest master lan up
    dpkg-deb --extract "$WORK"/packages/*.deb "$WORK/package"
    PATH=$WORK/package/usr/bin:$PATH
    start_rocketmq
    for part in ${VM_PARTS:-power_cuts compose kubelet}; do
        "test_$part"
    done
    say "OK"
else
    prepare "$@"
    VM_PARTS=${*:2} run_isolated
fi
