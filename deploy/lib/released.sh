# shellcheck shell=bash
# The releases that this source must stay compatible with. Needs report.sh, cache.sh, processes.sh,
# and ROOT (the clone).

# Oldest first. The optional RELEASE arguments below default to the oldest.
readonly RELEASES=(1e5166b 89519ed 0cd96f6)

# has_release [RELEASE]
has_release() {
    git -C "$ROOT" cat-file -e "${1:-${RELEASES[0]}}^{commit}" 2>/dev/null
}

# unpack_release DIR RELEASE: its sources.
unpack_release() {
    has_release "$2" ||
        fail "release $2 is not in this clone. A shallow one gets it with: git fetch --unshallow"
    mkdir -p "$1"
    git -C "$ROOT" archive "$2" | tar -x -C "$1"
}

# build_release VARIABLE [RELEASE]: its program, built once.
build_release() {
    local release=${2:-${RELEASES[0]}}
    local binary=$CACHE/released/$release source
    if [[ ! -x $binary ]]; then
        scratch_dir source
        unpack_release "$source" "$release"
        mkdir -p "$CACHE/released"
        ROOT=$source claim_target
        quietly "$CACHE/logs/release.log" "Building release $release, once" \
            cargo build --locked --manifest-path "$source/Cargo.toml" --bin rocketmq-timer-proxy || exit 1
        cp "$CARGO_TARGET_DIR/debug/rocketmq-timer-proxy" "$binary.new"
        mv "$binary.new" "$binary"
        # What is built next is not to be taken for this.
        claim_target
    fi
    printf -v "$1" '%s' "$binary"
}
