#!/usr/bin/env bash
# Lints the shell scripts, the console, and the test programs that are not part of the Cargo package.
set -euo pipefail
shopt -s extglob

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
for part in report cache install; do
    # shellcheck source=/dev/null
    source "$ROOT/deploy/lib/$part.sh"
done

prepare_cache
command -v shellcheck >/dev/null || apt_install shellcheck
cd "$ROOT"
shellcheck .ci/run deploy/*.sh deploy/lib/!(install).sh tests/*.sh tests/walkthrough/*
cc -fsyntax-only -Wall -Wextra -Werror tests/portable/*.c tests/combination/*/*.c
rustfmt --check --edition 2024 tests/fuzz/main.rs
tests/lint-scripts.sh
