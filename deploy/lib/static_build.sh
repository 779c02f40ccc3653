# shellcheck shell=bash
# Links the proxy statically against Debian's archives, so that it needs no library at run time.
# Needs report.sh, cache.sh, install.sh, ROOT (the clone) and SCRATCH.

# RocksDB and what it depends on, in link order, each with its package.
readonly STATIC_LIBRARIES=(
    rocksdb:librocksdb-dev gflags:libgflags-dev snappy:libsnappy-dev z:zlib1g-dev bz2:libbz2-dev lz4:liblz4-dev
    zstd:libzstd-dev stdc++:libstdc++-12-dev m:libc6-dev c:libc6-dev
)

is_static() {
    [[ $(readelf --program-headers --dynamic "$1") != *@(INTERP|NEEDED)* ]]
}

# build_static FILE
build_static() {
    local entry archive archives=$SCRATCH/archives
    local -a libraries=()
    install_compilers
    has_rocksdb || fail "the static build needs the RocksDB $ROCKSDB_MAJOR of Debian 12: build there, or pass --binary"
    mkdir "$archives"
    for entry in "${STATIC_LIBRARIES[@]}"; do
        archive=lib${entry%:*}.a
        [[ $(cc "-print-file-name=$archive") == /* ]] || apt_install "${entry#*:}"
        # The linker takes a library from the first directory that has it in any form.
        ln -s "$(cc "-print-file-name=$archive")" "$archives/"
        libraries+=("-Clink-arg=-l${entry%:*}")
    done
    claim_target
    # Only the last step gets these flags, so a release build shares all dependencies.
    quietly "$CACHE/logs/build.log" "Building the proxy (16 minutes on two cores, with 4 GB of memory)" \
        cargo rustc --release --locked --manifest-path "$ROOT/Cargo.toml" --bin rocketmq-timer-proxy -- \
        -Ctarget-feature=+crt-static "-Lnative=$archives" "${libraries[@]}" || exit 1
    take_binary "$1"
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
