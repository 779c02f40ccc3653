# shellcheck shell=bash
# The releases that this source must stay compatible with. Needs report.sh, cache.sh, processes.sh,
# and ROOT (the clone).

# Oldest first. The data that any of them has written must open; see tests/suite/compat.rs.
readonly RELEASES=(1e5166b 89519ed 0cd96f6 bbe34d13 7d84e73d 9ba2093d 8962cc07 64021b6c)

# Its program is the one that the upgrade tests start from.
# shellcheck disable=SC2034 # read by the scripts that source this one
readonly LAST_RELEASE=${RELEASES[-1]}

# unpack_release DIR RELEASE: its sources, with the current time, so that Cargo takes no earlier build for theirs.
unpack_release() {
    git -C "$ROOT" cat-file -e "$2^{commit}" 2>/dev/null ||
        fail "release $2 is not in this clone. A shallow one gets it with: git fetch --unshallow"
    mkdir -p "$1"
    git -C "$ROOT" archive "$2" | tar -x --touch -C "$1"
    # With other variables or another dev profile than this source has, Cargo would compile all dependencies again.
    cp -r "$ROOT/.cargo" "$1/"
    awk '/^\[/ { is_dev = /^\[profile\.dev[].]/ } is_dev' "$ROOT/Cargo.toml" >>"$1/.cargo/config.toml"
}

# build_release VARIABLE RELEASE: its program, built once.
build_release() {
    local release=$2
    local binary=$CACHE/released/$release source
    if [[ ! -x $binary ]]; then
        scratch_dir source
        unpack_release "$source" "$release"
        mkdir -p "$CACHE/released"
        claim_target
        # With the features of tests (--examples), it reuses most dependencies.
        # Its own settings differ, so the build replaces none of this source's results but the program.
        quietly "$CACHE/logs/release.log" "Building release $release, once" \
            env -C "$source" cargo build --locked --bin rocketmq-timer-proxy --examples \
            --config=profile.dev.package.rocketmq-timer-proxy.{debug=false,incremental=false,codegen-units=16} || exit 1
        cp "$CARGO_TARGET_DIR/debug/rocketmq-timer-proxy" "$binary.new"
        mv "$binary.new" "$binary"
    fi
    printf -v "$1" '%s' "$binary"
}
