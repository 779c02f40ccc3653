#!/usr/bin/env bash
# Lints the Python and JavaScript drivers in tests/clients, and lints and type-checks the web console. Installs ruff, ESLint,
# TypeScript and Prettier into the cache. With --write, it also formats the console.
set -euo pipefail
shopt -s extglob

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
for part in report cache install jars clients; do
    # shellcheck source=/dev/null
    source "$ROOT/deploy/lib/$part.sh"
done

prepare_cache
install_linters
linters=$(client_dir lint)
cd "$ROOT/tests/clients"
say "Linting the client drivers"
"$linters/bin/ruff" check --no-cache python
"$linters/bin/ruff" format --no-cache --check python
"$linters/node_modules/.bin/eslint" --config "$linters/eslint.config.js" --max-warnings 0 node lint
cd "$ROOT/src/admin/console"
say "Checking the console"
"$linters/node_modules/.bin/tsc" --project .
"$linters/node_modules/.bin/eslint" --config "$linters/eslint.console.config.js" --max-warnings 0 .
"$linters/node_modules/.bin/prettier" --log-level warn --print-width 120 "${1:---check}" .
