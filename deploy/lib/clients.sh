# shellcheck shell=bash
# Installs the drivers that tests/clients/README.md describes, each with its client, into the cache. A driver's
# directory is complete or absent. Needs report.sh, cache.sh, install.sh and jars.sh, and ROOT (the clone).

readonly PYTHON_MIN=3.15
readonly NODE_MIN=26

# The pom in tests/clients/java of each Java driver.
declare -rA CLIENT_POMS=([ons]=ons-1.8.8.8.Final [spring]=2.3.6-spring [java5]=5.5.0)

# client_dir NAME: where install_client puts it; changes with any source.
client_dir() {
    local -a sources
    mapfile -t sources < <(find "$ROOT/tests/clients/$1" -maxdepth 1 -type f | LC_ALL=C sort)
    [[ ! -v CLIENT_POMS[$1] ]] ||
        sources+=("$ROOT"/tests/clients/common/*.java "$(pom_of "${CLIENT_POMS[$1]}")")
    printf '%s/clients/%s-%s' "$CACHE" "$1" "$(hash_of "${sources[@]}")"
}

# install_client NAME
install_client() {
    case $1 in
        ons | spring | java5)
            fetch_jars "${CLIENT_POMS[$1]}"
            install_once "$1" build_java_client
            ;;
        python)
            [[ $(uname -m) == x86_64 ]] || fail "the Python client is available only for x86-64"
            need_pip
            install_once python install_pip_packages
            ;;
        node)
            need_npm
            install_once node install_npm_packages
            ;;
        *) fail "unknown client: $1; use ons, spring, java5, python or node" ;;
    esac
}

# install_linters: ruff, ESLint, TypeScript and Prettier, in client_dir lint.
install_linters() {
    need_pip
    need_npm
    install_once lint build_linters
}

need_pip() {
    need_version Python "$PYTHON_MIN" "$(python3 --version 2>/dev/null)"
    python3 -m pip --version >/dev/null 2>&1 || fail "pip is needed: run python3 -m ensurepip"
}

need_npm() {
    need_version Node.js "$NODE_MIN" "$(node --version 2>/dev/null)"
}

# install_once NAME BUILD: calls BUILD NAME DIR, where DIR has a copy of the files of tests/clients/NAME.
install_once() {
    [[ -d $(client_dir "$1") ]] || with_cache_lock install_once_locked "$@"
}

install_once_locked() {
    local name=$1 build=$2 place part
    place=$(client_dir "$name")
    [[ ! -d $place ]] || return 0
    part=$place.part
    rm -rf "$part"
    mkdir -p "$part"
    find "$ROOT/tests/clients/$name" -maxdepth 1 -type f -exec cp -t "$part" {} +
    quietly "$CACHE/logs/client-$name.log" "Installing tests/clients/$name" "$build" "$name" "$part" || exit 1
    mv "$part" "$place"
}

# Spring Boot 2.0 reads only the class files of Java 8.
build_java_client() {
    ln -sr "$(jars_dir "${CLIENT_POMS[$1]}")" "$2/jars" &&
        javac -source 8 -target 8 -nowarn -proc:none -encoding UTF-8 -d "$2" -cp "$2/jars/*" "$2"/*.java "$ROOT"/tests/clients/common/*.java
}

build_linters() {
    install_pip_packages "$@" && install_npm_packages "$@"
}

install_pip_packages() {
    python3 -m pip install --only-binary :all: --target "$2" --requirement "$2/requirements.txt"
}

install_npm_packages() {
    npm ci --ignore-scripts --no-audit --no-fund --prefix "$2"
}
