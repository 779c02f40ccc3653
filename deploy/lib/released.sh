# shellcheck shell=bash
# The releases that this source must stay compatible with. Needs report.sh, cache.sh, processes.sh,
# and ROOT (the clone).

# Oldest first.
# shellcheck disable=SC2034 # read by tests/scripts/semver.sh
readonly RELEASES=(1e5166b 89519ed 0cd96f6 bbe34d13 7d84e73d)

# unpack_release DIR RELEASE: its sources, with the current time, so that Cargo takes no earlier build for theirs.
unpack_release() {
    git -C "$ROOT" cat-file -e "$2^{commit}" 2>/dev/null ||
        fail "release $2 is not in this clone. A shallow one gets it with: git fetch --unshallow"
    mkdir -p "$1"
    git -C "$ROOT" archive "$2" | tar -x --touch -C "$1"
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
        # With other settings than this source has, the build replaces none of its results but the program.
        quietly "$CACHE/logs/release.log" "Building release $release, once" \
            env CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_CODEGEN_UNITS=16 CARGO_INCREMENTAL=0 \
            cargo build --locked --manifest-path "$source/Cargo.toml" --bin rocketmq-timer-proxy || exit 1
        cp "$CARGO_TARGET_DIR/debug/rocketmq-timer-proxy" "$binary.new"
        mv "$binary.new" "$binary"
    fi
    printf -v "$1" '%s' "$binary"
}
