# shellcheck shell=bash
# Links the proxy statically against Debian's archives, so that it needs no library at run time.
# Needs report.sh, cache.sh, install.sh, ROOT (the clone) and SCRATCH.

# RocksDB and what it depends on, in link order, each with its package.
readonly STATIC_LIBRARIES=(
    rocksdb:librocksdb-dev gflags:libgflags-dev snappy:libsnappy-dev z:zlib1g-dev bz2:libbz2-dev lz4:liblz4-dev
    zstd:libzstd-dev stdc++:libstdc++-12-dev m:libc6-dev c:libc6-dev
)

ARCH=$(uname -m)

is_cross_build() {
    [[ $ARCH != "$(uname -m)" ]]
}

debian_architecture() {
    dpkg-architecture --host-type "$ARCH-linux-gnu" --query DEB_HOST_ARCH 2>/dev/null
}

install_cross_tools() {
    hash "$ARCH-linux-gnu-g++" "qemu-$ARCH" 2>/dev/null || apt_install "g++-${ARCH/_/-}-linux-gnu" qemu-user
}

# run_built BINARY ARGUMENT...
run_built() {
    ! is_cross_build || set -- "qemu-$ARCH" "$@"
    "$@"
}

# Unpacks the other processor's libraries, without adding it to this machine's apt.
prepare_cross_build() {
    local dir=$SCRATCH/cross package
    local -a apt=(env -C "$dir" apt-get "-oAPT::Architecture"{,s}"=$(debian_architecture)" "-oDir::"{State::Lists,Cache}"=$dir/lists")
    mkdir -p "$dir/lists/partial"
    quietly "$CACHE/logs/rustup.log" "Installing Rust's library for $ARCH" rustup target add "$ARCH-unknown-linux-gnu" || exit 1
    quietly "$CACHE/logs/apt-update.log" "Listing the packages for $ARCH" "${apt[@]}" update || exit 1
    quietly "$CACHE/logs/apt-install.log" "Fetching the libraries for $ARCH" "${apt[@]}" download "${STATIC_LIBRARIES[@]#*:}" || exit 1
    # The cross compiler has its own C and C++ libraries.
    for package in "$dir"/!(libc6*|libstdc*).deb; do
        dpkg-deb --extract "$package" "$dir"
    done
    export "CARGO_TARGET_${ARCH^^}_UNKNOWN_LINUX_GNU_LINKER=$ARCH-linux-gnu-gcc"
}

# find_archive NAME: prints its path, or only the name if it is missing.
find_archive() {
    "$ARCH-linux-gnu-gcc" -B"$SCRATCH/cross/usr/lib/"{"$ARCH-linux-gnu/",} "-print-file-name=$1"
}

is_static() {
    [[ $(readelf --program-headers --dynamic "$1") != *@(INTERP|NEEDED)* ]]
}

# build_static FILE
build_static() {
    local entry archive archives=$SCRATCH/archives
    local -a libraries=() target=()
    install_compilers
    has_rocksdb || fail "the static build needs the RocksDB $ROCKSDB_MAJOR of Debian 12: build there, or pass --binary"
    mkdir "$archives"
    if is_cross_build; then
        prepare_cross_build
        target=("$ARCH-unknown-linux-gnu")
    fi
    for entry in "${STATIC_LIBRARIES[@]}"; do
        archive=lib${entry%:*}.a
        [[ $(find_archive "$archive") == /* ]] || apt_install "${entry#*:}"
        # The linker takes a library from the first directory that has it in any form.
        ln -s "$(find_archive "$archive")" "$archives/"
        libraries+=("-Clink-arg=-l${entry%:*}")
    done
    # On ARM they need the atomic operations of libgcc, which needs the C library in turn.
    libraries+=(-Clink-arg=-l{gcc,c})
    claim_target
    # Only the last step gets these flags, so a release build shares all dependencies.
    quietly "$CACHE/logs/build.log" "Building the proxy (16 minutes on two cores, with 4 GB of memory)" \
        cargo rustc --release --locked "${target[@]/#/--target=}" --manifest-path "$ROOT/Cargo.toml" --bin rocketmq-timer-proxy -- \
        -Ctarget-feature=+crt-static "-Lnative=$archives" "${libraries[@]}" || exit 1
    take_binary "$1" "${target[*]}/release"
    is_static "$1" || fail "the binary still needs shared libraries: $(readelf --dynamic "$1" | grep NEEDED)"
}

# install_library_licenses DIR: of the libraries that are linked in.
install_library_licenses() {
    local entry
    for entry in "${STATIC_LIBRARIES[@]}"; do
        install -D -m 0644 "/usr/share/doc/${entry#*:}/copyright" "$1/${entry#*:}.copyright"
    done
    install_crate_licenses "$1/crates"
}

# install_crate_licenses DIR: a list with each crate's license, and the license files that it ships.
install_crate_licenses() {
    local name version
    install_compilers
    mkdir -p "$1"
    cargo tree --quiet --locked --manifest-path "$ROOT/Cargo.toml" --edges normal,no-proc-macro --prefix none --format '{p} {l}' |
        sed '1d; s/ (\*)$//' | sort -u >"$1/LIST"
    while read -r name version _; do
        find "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$name-${version#v}" -maxdepth 1 -type f \
            \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'notice*' \) \
            -exec install -D -m 0644 -t "$1/$name-${version#v}" {} +
    done <"$1/LIST"
}
