#!/usr/bin/env bash
# The conformance suite: installs what it needs (Debian), fetches the jars of the selected releases and runs tests/conformance.
set -euo pipefail

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
for part in report cache install jars; do
    # shellcheck source=/dev/null
    source "$ROOT/deploy/lib/$part.sh"
done
# shellcheck source=/dev/null
source "$ROOT/tests/scripts/lib/prepare.sh"

readonly CLIENT=4.9.7
# The brokers of tests/conformance/changes.
readonly CHANGES_RELEASES=(4.7.1 4.9.7 5.3.3)

COMBINATIONS=()
CHANGES=()
PAGE=''

usage() {
    cat <<'EOF'
Usage: tests/run.sh conformance [SELECTION]...

Runs the same cases on stock brokers of every release and mode in tests/conformance/matrix.txt.
Without a selection it does "matrix changes page". It continues after a failure, and then exits with 1.

  matrix          every release in every mode
  RELEASE         one release in every mode, as in 4.9.7
  MODE            one mode on every release: single, sync, dledger or acl
  RELEASE:MODE    one combination, as in 4.8.0:dledger
  changes[:NAME]  the tests of broker settings and cluster changes, or those with NAME in their name
  page            rewrite the table in docs/reference/compatibility.md from the saved results

Variables, each prefixed with ROCKETMQ_TIMER_PROXY_TEST_:

  BINARY   the proxy to test (default: a debug build of this clone)
  JOBS     clusters that run at the same time (default: 3)
  RESULTS  the directory with the latest result of each combination, and the logs of failed ones
           (default: conformance in the cache)
  TIMEOUT  seconds without progress until a message counts as lost (default: 60)
EOF
}

# select_combinations SELECTION
select_combinations() {
    local release modes mode found=''
    while read -r release modes; do
        for mode in $modes; do
            case $1 in
                matrix | "$release" | "$mode" | "$release:$mode")
                    found=yes
                    [[ " ${COMBINATIONS[*]} " == *" $release:$mode "* ]] || COMBINATIONS+=("$release:$mode")
                    ;;
            esac
        done
    done < <(grep -v '^#' "$ROOT/tests/conformance/matrix.txt")
    [[ -n $found ]] || usage_error "$1 selects nothing in tests/conformance/matrix.txt"
}

parse_arguments() {
    local selection
    (($# > 0)) || set -- matrix changes page
    for selection in "$@"; do
        case $selection in
            -h | --help) usage && exit 0 ;;
            changes) CHANGES+=('changes::') ;;
            changes:?*)
                grep -rqE "^fn \w*${selection#changes:}\w*\(\)" "$ROOT/tests/conformance/changes" ||
                    usage_error "$selection selects no test in tests/conformance/changes"
                CHANGES+=("${selection#changes:}")
                ;;
            page) PAGE=yes ;;
            *) select_combinations "$selection" ;;
        esac
    done
}

prepare() {
    local release releases=("${COMBINATIONS[@]%:*}")
    prepare_cache
    install_needed
    ((${#CHANGES[@]} == 0)) || releases+=("${CHANGES_RELEASES[@]}")
    for release in "${releases[@]}"; do
        export_jars "$release-broker"
    done
    export_java_clients "$CLIENT"
    export ROCKETMQ_TIMER_PROXY_TEST_COMBINATIONS="${COMBINATIONS[*]}"
    # Cargo runs the tests in another directory.
    ROCKETMQ_TIMER_PROXY_TEST_RESULTS=$(realpath -m "${ROCKETMQ_TIMER_PROXY_TEST_RESULTS:-$CACHE/conformance}")
    export ROCKETMQ_TIMER_PROXY_TEST_RESULTS
    mkdir -p "$ROCKETMQ_TIMER_PROXY_TEST_RESULTS"
    if [[ -n ${ROCKETMQ_TIMER_PROXY_TEST_BINARY:-} ]]; then
        [[ -x $ROCKETMQ_TIMER_PROXY_TEST_BINARY ]] || fail "$ROCKETMQ_TIMER_PROXY_TEST_BINARY is not an executable file"
        ROCKETMQ_TIMER_PROXY_TEST_BINARY=$(realpath "$ROCKETMQ_TIMER_PROXY_TEST_BINARY")
    fi
}

run_tests() {
    unclaimed cargo test --locked --test conformance -- "$@"
}

main() {
    local status=0
    parse_arguments "$@"
    prepare
    claim_target
    cd "$ROOT"
    unclaimed cargo test --locked --test conformance --no-run
    if ((${#COMBINATIONS[@]} > 0)); then
        say "Combinations to run: ${#COMBINATIONS[@]} (results and logs: $ROCKETMQ_TIMER_PROXY_TEST_RESULTS)"
        run_tests --nocapture matrix:: || status=1
    fi
    if ((${#CHANGES[@]} > 0)); then
        say "Broker settings and cluster changes"
        run_tests --ignored --test-threads "${ROCKETMQ_TIMER_PROXY_TEST_JOBS:-3}" --skip page::write "${CHANGES[@]}" || status=1
    fi
    if [[ -n $PAGE ]]; then
        say "Rewriting docs/reference/compatibility.md"
        run_tests --ignored page::write || status=1
    fi
    return "$status"
}

main "$@"
