#!/usr/bin/env bash
# Runs the commands and code blocks of the manual, with the packages and stock RocketMQ. Needs root.
# Usage: tests/run.sh examples [BINARY]; the default is a debug build.
# With --coverage, it only checks that tests/manual has a step for each example.
set -euo pipefail
shopt -s extglob inherit_errexit

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
for part in "$ROOT"/deploy/lib/{report,cache,install,jars,go,clients,processes,cluster}.sh \
    "$ROOT"/tests/scripts/lib/{hosts,examples}.sh "$ROOT"/tests/manual/*.sh; do
    # shellcheck source=/dev/null
    source "$part"
done

check_coverage() {
    local page text
    trap clean_up EXIT
    scratch_dir WORK
    extract_examples
    while IFS="'" read -r page text _; do
        take "${page% }" "$text" >/dev/null
    done < <(grep -Eoh "[A-Za-z/-]+\.md '[^']+'" "$ROOT"/tests/manual/*.sh)
    assert_all_taken
}

prepare() {
    local client
    prepare_packages "$@"
    hash jq man 2>/dev/null || apt_install jq man-db
    compile_go
    fetch_jars openapi
    for client in java5 ons python node; do
        install_client $client
    done
    install_compilers
    cargo fetch --quiet --locked --manifest-path "$ROOT/Cargo.toml"
    compile_java "$RELEASE"
    claim_target
}

run_examples() {
    extract_examples
    create_network
    create_host 10.0.0.7
    create_host 10.0.0.8
    create_host 10.0.0.9
    start_cluster_with_tls
    test_installation
    test_clients
    test_operations
    test_server_setups
    test_tools
    test_removal
    assert_all_taken
    say "All examples work"
}

if [[ ${1:-} == --coverage ]]; then
    check_coverage
elif is_isolated; then
    run_examples
else
    prepare "$@"
    run_isolated
fi
