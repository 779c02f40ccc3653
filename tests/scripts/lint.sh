#!/usr/bin/env bash
# All lints. With --write, it also formats the console.
set -euo pipefail
shopt -s extglob

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
for part in report cache install conda jars clients; do
    # shellcheck source=/dev/null
    source "$ROOT/deploy/lib/$part.sh"
done

# lint_scripts --check|--write: everything that is not part of the Cargo package.
lint_scripts() {
    local linters dir
    linters=$(client_dir lint)
    say "Linting the shell scripts and the test programs"
    shellcheck .ci/run deploy/*.sh deploy/lib/!(install).sh tests/run.sh tests/scripts/{,lib/}*.sh tests/{kubernetes,vm}/*.sh \
        tests/{manual,walkthrough,vm/guest}/* benches/*.sh
    lint_deployment
    cc -fsyntax-only -Wall -Wextra -Werror benches/*.c tests/portable/*.c tests/{combination,support}/*/*.c
    rustfmt --check --edition 2024 tests/fuzz/main.rs
    cd "$ROOT/tests/clients"
    "$linters/bin/ruff" check --no-cache python ../vm
    "$linters/bin/ruff" format --no-cache --check python ../vm
    "$linters/node_modules/.bin/eslint" --config "$linters/eslint.config.js" --max-warnings 0 node lint
    for dir in src/admin/console docs/book; do
        cd "$ROOT/$dir"
        say "Checking $dir"
        "$linters/node_modules/.bin/tsc" --project .
        "$linters/node_modules/.bin/eslint" --config "$linters/eslint.console.config.js" --max-warnings 0 .
        "$linters/node_modules/.bin/prettier" --log-level warn --print-width 120 "$1" .
    done
    say "Checking the manual"
    "$ROOT/tests/scripts/examples.sh" --coverage
    "$ROOT/deploy/book.sh"
}

lint_deployment() {
    if ! command -v micromamba >/dev/null; then
        say "Warning: the workflows and the Helm chart are not checked, because their linters need micromamba"
        return
    fi
    say "Linting the workflows and the Helm chart"
    with_cache_lock conda_install actionlint 1.7.12
    install_helm
    actionlint .github/workflows/*.yml
    helm lint --quiet --strict deploy/helm --set namesrv=namesrv:9876,external.enabled=true
    deploy/render-manifests.sh --check
}

lint_package() {
    say "Checking the format, and running clippy"
    cargo fmt --check
    cargo clippy --quiet --locked --all-targets -- -D warnings
}

[[ $* == @(|--write) ]] || fail "usage: tests/run.sh lint [--write]"
prepare_cache
install_compilers
install_rust_components
install_linters
command -v shellcheck >/dev/null || apt_install shellcheck
claim_target
cd "$ROOT"
# Both halves mostly use one core. With job control, each has a process group that an interrupt can end.
set -m
lint_package </dev/null &
package=$!
lint_scripts "${1:---check}" </dev/null &
scripts=$!
set +m
trap 'kill -- "-$package" "-$scripts" 2>/dev/null || true; exit 130' INT TERM
status=0
wait "$scripts" || status=1
wait "$package" || status=1
exit "$status"
