# shellcheck shell=bash
# Where everything lives that is fetched or built once: outside the clone, so that a fresh clone starts warm.
#   m2/          Maven's own repository
#   jars/V/      the jars of a stock RocketMQ version V, complete or absent
#   classes/     compiled Java programs, by version and hash of their sources
#   target/      cargo's target folder, shared by all clones, so that a new one finds the dependencies built
#   clone/       links to the files of the clone that uses target/
#   logs/        output of quiet steps
# Sourced; sets CACHE and CARGO_TARGET_DIR. Needs report.sh, and ROOT (the clone).

CACHE=${ROCKETMQ_TIMER_PROXY_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/rocketmq-timer-proxy}
if [[ -z ${CARGO_TARGET_DIR:-} ]]; then
    export CARGO_TARGET_DIR=$CACHE/target
fi
RUSTC_WRAPPER_SCRIPT=$(realpath "$(dirname "${BASH_SOURCE[0]}")/rustc_wrapper.sh")

prepare_cache() {
    mkdir -p "$CACHE/logs" "$CACHE/jars" "$CACHE/classes" || fail "cannot create the cache folder $CACHE"
}

# claim_target: before cargo builds, for as long as its results are used: until take_binary, or the end of the script. Others
# wait for that, but for scripts that this one calls. Cargo tells fresh from stale by times of files relative to the clone, so
# what another clone built would pass for this one's if its sources are older than that build. Dependencies are not affected.
claim_target() {
    local stamp=$CACHE/target-clone
    [[ $CARGO_TARGET_DIR == "$CACHE/target" ]] || return 0
    if [[ -z ${TARGET_LOCK:-} ]]; then
        exec {TARGET_LOCK}>"$CACHE/target-lock"
        export TARGET_LOCK
        if ! flock --nonblock "$TARGET_LOCK"; then
            say "Another clone builds or tests with the same cache ($CACHE): waiting for it"
            flock "$TARGET_LOCK"
        fi
    fi
    if [[ $(cat "$stamp" 2>/dev/null) != "$ROOT" ]]; then
        [[ ! -d $CARGO_TARGET_DIR ]] || clean_package
        printf '%s\n' "$ROOT" >"$stamp"
    fi
    link_clone
}

# Lets this clone use the incremental data of the others; see rustc_wrapper.sh.
link_clone() {
    mkdir -p "$CACHE/clone"
    find "$CACHE/clone" -type l ! -lname "$ROOT/*" -delete
    ln -sf "$ROOT"/* "$CACHE/clone/"
    export CARGO_BUILD_RUSTC_WRAPPER=${CARGO_BUILD_RUSTC_WRAPPER:-$RUSTC_WRAPPER_SCRIPT}
}

# Keeps the incremental data of the last week. The compiler validates it by the contents of the sources.
clean_package() {
    local incremental=$CARGO_TARGET_DIR/debug/incremental kept=$CARGO_TARGET_DIR/kept-incremental profile
    mkdir -p "$incremental"
    find "$incremental" -mindepth 1 -maxdepth 1 -mtime +7 -exec rm -rf {} +
    rm -rf "$kept"
    mv "$incremental" "$kept"
    # The sources of an older release lack some profiles.
    for profile in dev $(sed -n 's/^\[profile\.\([a-z]*\)]$/\1/p' "$ROOT/Cargo.toml" | grep -vx dev); do
        cargo clean --quiet --manifest-path "$ROOT/Cargo.toml" --package rocketmq-timer-proxy --profile "$profile"
    done
    mv -T "$kept" "$incremental"
}

# take_binary FILE [PROFILE]: copies the build, by default the release build, and lets others build.
take_binary() {
    cp "$CARGO_TARGET_DIR/${2:-release}/rocketmq-timer-proxy" "$1"
    [[ -z ${TARGET_LOCK:-} ]] || exec {TARGET_LOCK}>&-
    unset TARGET_LOCK
}

# unclaimed COMMAND...: with the claim this script's alone. It would last for as long as anything that the command leaves behind.
unclaimed() (
    [[ -z ${TARGET_LOCK:-} ]] || exec {TARGET_LOCK}>&-
    unset TARGET_LOCK
    exec "$@"
)

# with_cache_lock COMMAND...: one process at a time fills the cache.
with_cache_lock() {
    local lock
    exec {lock}>"$CACHE/lock"
    flock "$lock"
    "$@"
    exec {lock}>&-
}
