#!/usr/bin/env bash
# Fuzzes the parsers with cargo-fuzz. See --help.
set -euo pipefail
shopt -s extglob

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
for part in report cache install; do
    # shellcheck source=/dev/null
    source "$ROOT/deploy/lib/$part.sh"
done

readonly CARGO_FUZZ=0.13.2
mapfile -t TARGETS < <(sed -n 's/^    Target { name: "\([^"]*\)".*/\1/p' "$ROOT/src/fuzz.rs")

usage() {
    cat <<-TEXT
		Usage: tests/run.sh fuzz [--seconds N] [TARGET...]

		Fuzzes each target for N seconds [default: 600], and exits with 1 if one fails.
		Targets: ${TARGETS[*]}

		The corpus, the logs and failing inputs are kept in $CACHE/fuzz.
	TEXT
}

build() {
    install_compilers
    command -v c++ >/dev/null || apt_install g++
    cargo fuzz --version >/dev/null 2>&1 ||
        quietly "$CACHE/logs/cargo-fuzz.log" "Installing cargo-fuzz $CARGO_FUZZ" \
            cargo install --locked "cargo-fuzz@$CARGO_FUZZ" || exit 1
    cp "$ROOT"/tests/fuzz/{manifest,Cargo}.toml
    cp "$ROOT/Cargo.lock" "$ROOT/tests/fuzz/"
    # The parsers have no unsafe code, so a sanitizer would only slow them down.
    quietly "$CACHE/logs/fuzz.log" "Building the fuzzer" \
        cargo fuzz build --fuzz-dir "$ROOT/tests/fuzz" --sanitizer none --codegen-units 16 || exit 1
}

# fuzz TARGET SECONDS
fuzz() {
    local dir=$CACHE/fuzz/$1
    mkdir -p "$dir/corpus"
    FUZZ_TARGET=$1 FUZZ_CORPUS=$dir/corpus quietly "$dir/log" "Fuzzing $1 for $2 s" \
        "$CARGO_TARGET_DIR/$(rustc --print host-tuple)/release/parsers" "$dir/corpus" \
        "-max_total_time=$2" "-artifact_prefix=$dir/" -max_len=8192 -timeout=10 -malloc_limit_mb=256 || return 1
    say "$(tail -n 1 "$dir/log")"
}

main() {
    local seconds=600 target status=0
    local -a targets=()
    while (($#)); do
        case $1 in
            --seconds) seconds=${2:?--seconds needs a number} && shift ;;
            --help | -h) usage && exit 0 ;;
            *)
                [[ " ${TARGETS[*]} " == *" $1 "* ]] || usage_error "unknown target: $1"
                targets+=("$1")
                ;;
        esac
        shift
    done
    ((${#targets[@]})) || targets=("${TARGETS[@]}")
    prepare_cache
    export CARGO_TARGET_DIR=$CACHE/fuzz/target
    cd "$ROOT"
    build
    for target in "${targets[@]}"; do
        fuzz "$target" "$seconds" || status=1
    done
    exit "$status"
}

main "$@"
