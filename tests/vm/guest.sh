# shellcheck shell=bash
# A Debian guest under software emulation. Its root is in the cache, and each boot discards its changes to it.

readonly GUEST_ADDRESS=10.0.0.5
readonly GUEST_PACKAGES=linux-image-cloud-amd64,tiny-initramfs,docker.io,containerd,containernetworking-plugins,iptables,iproute2,kmod,mount

guest_dir() {
    echo "$CACHE/tools/guest-$(cat "$ROOT/tests/vm/guest/init" - <<<"$GUEST_PACKAGES" | sha256sum | cut -c 1-12)"
}

build_guest() {
    local dir
    dir=$(guest_dir)
    [[ ! -e $dir/root.img ]] || return 0
    rm -rf --one-file-system "$dir"
    mkdir -p "$dir"
    # shellcheck disable=SC2016 # mmdebstrap runs the hook
    quietly "$CACHE/logs/guest.log" "Building the guest" unshare --mount mmdebstrap --variant=essential "--include=$GUEST_PACKAGES" \
        --customize-hook='chroot "$1" mktirfs -o /initrd -m no -M no --include-modules=virtio_pci,virtio_blk $(ls "$1/lib/modules")' \
        bookworm "$dir/root" || exit 1
    install "$ROOT/tests/vm/guest/init" "$dir/root/"
    cp -L "$dir"/root/{vmlinuz,initrd} "$dir/"
    mkfs.ext4 -q -d "$dir/root" "$dir/new.img" 6G
    rm -r --one-file-system "$dir/root"
    mv "$dir"/{new,root}.img
}

# share_files SCRIPT FILE...: the guest has the files in /mnt, and runs this script of tests/vm/guest.
share_files() {
    rm -rf "$WORK"/shared{,.img}
    install -D "$ROOT/tests/vm/guest/$1" "$WORK/shared/run"
    cp -rL "${@:2}" "$WORK/shared/"
    mkfs.ext4 -q -d "$WORK/shared" "$WORK/shared.img" 1G >/dev/null
}

# boot_guest [DISK...]: they become /dev/vdc and so on.
boot_guest() {
    local dir disk
    local -a drives=()
    dir=$(guest_dir)
    for disk in {"$dir/root","$WORK/shared"}.img,snapshot=on "$@"; do
        drives+=(-drive "if=virtio,format=raw,file=$disk")
    done
    qemu-system-x86_64 -accel tcg -cpu Nehalem -smp 2 -m 4G -nodefaults -display none -serial stdio -no-reboot "${drives[@]}" \
        -kernel "$dir/vmlinuz" -initrd "$dir/initrd" \
        -append "root=/dev/vda rw init=/init console=ttyS0 quiet panic=-1 mitigations=off ADDRESS=$GUEST_ADDRESS" \
        -nic tap,ifname=guest,script=no,downscript=no,model=virtio-net-pci &>>"$WORK/guest.log" </dev/null &
    GUEST_PID=$!
    disown
}

# The guest loses its page cache. A disk's own cache is not modeled.
cut_power() {
    stop_process "$GUEST_PID" KILL
}

# await_guest COMMAND...: repeats it until it succeeds. The time limit only ends a wait that never would.
await_guest() {
    local deadline=$((SECONDS + 900))
    until "$@" &>"$OUTPUT"; do
        if ! is_running "$GUEST_PID" || ((SECONDS > deadline)); then
            fail "'$*' fails: $(tail -n 40 "$OUTPUT" "$WORK/guest.log")"
        fi
        sleep 0.5
    done
}
