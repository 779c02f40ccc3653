# shellcheck shell=bash
# Puts what is missing onto a Debian machine: a JDK, Maven, a C compiler, git, RocksDB, and Rust where a package brings one
# that is new enough. Needs report.sh and cache.sh.

readonly RUST_MIN=1.100
# Java runs only stock brokers and clients, so the demo also works with the JDK of a legacy cluster.
readonly JAVA_MIN=11
# The releases of RocksDB that the crate in Cargo.toml goes with.
readonly ROCKSDB_MAJOR=7

# install_needed: does nothing at all where everything is there.
install_needed() {
    install_java
    install_compilers
}

install_java() {
    local -a missing=()
    java_is_enough || missing+=(openjdk-17-jdk-headless)
    command -v mvn >/dev/null || missing+=(maven)
    ((${#missing[@]} == 0)) || apt_install "${missing[@]}"
}

install_compilers() {
    local -a missing=()
    command -v cc >/dev/null || missing+=(gcc libc6-dev)
    command -v make >/dev/null || missing+=(make)
    command -v git >/dev/null || missing+=(git)
    has_libclang || missing+=(libclang-dev)
    has_rocksdb || miss_rocksdb
    ((${#missing[@]} == 0)) || apt_install "${missing[@]}"
    choose_rocksdb
    need_rust
}

# build_unoptimized FILE dev|quickstart: the tests reuse a dev build. Needs ROOT (the clone).
build_unoptimized() {
    local -a targets=(--bin rocketmq-timer-proxy)
    # There are no examples, but selecting them enables the features that dependencies have in tests.
    [[ $2 != dev ]] || targets+=(--examples)
    install_compilers
    claim_target
    quietly "$CACHE/logs/build.log" "Building the proxy without optimization (the first time: about five minutes)" \
        env -C "$ROOT" cargo build --profile "$2" --locked "${targets[@]}" || exit 1
    take_binary "$1" "${2/dev/debug}"
}

has_libclang() {
    compgen -G '/usr/lib/llvm-*/lib/libclang.so' >/dev/null || [[ $(ldconfig -p 2>/dev/null) == *libclang.so* ]]
}

has_rocksdb() {
    grep -qs "define ROCKSDB_MAJOR $ROCKSDB_MAJOR\$" /usr/include/rocksdb/version.h
}

# miss_rocksdb: adds its package to those missing, or the compiler for the bundled one where no package fits.
miss_rocksdb() {
    if apt_offers librocksdb-dev && [[ $(apt_candidate librocksdb-dev) == "$ROCKSDB_MAJOR".* ]]; then
        missing+=(librocksdb-dev)
    elif ! command -v c++ >/dev/null; then
        missing+=(g++)
    fi
}

# choose_rocksdb: for cargo, which reads .cargo/config.toml only when it is called inside the clone.
choose_rocksdb() {
    if has_rocksdb; then
        export ROCKSDB_LIB_DIR=/usr/lib ROCKSDB_INCLUDE_DIR=/usr/include
    else
        say "No RocksDB $ROCKSDB_MAJOR on this machine: cargo builds the bundled one, which takes half an hour the first time"
        export ROCKSDB_COMPILE=1 ROCKSDB_INCLUDE_DIR=rocksdb/include CXXFLAGS="${CXXFLAGS:-} -include cstdint"
    fi
}

java_is_enough() {
    command -v java >/dev/null && command -v javac >/dev/null || return 1
    local version
    version=$(javac -version 2>&1 | sed -n 's/^javac \([0-9]*\).*/\1/p')
    [[ -n $version ]] && ((version >= JAVA_MIN))
}

need_rust() {
    # Where rustup was installed without a new login, its folder is not on the path yet.
    [[ -x $HOME/.cargo/bin/cargo && $PATH != *"$HOME/.cargo/bin"* ]] && PATH=$HOME/.cargo/bin:$PATH
    rust_is_enough && return
    if command -v rustup >/dev/null; then
        rustup_install
    elif apt_offers_rustc; then
        apt_install cargo rustc
    elif apt_offers rustup; then
        apt_install rustup
        rustup_install
    fi
    rust_is_enough || fail "Rust $RUST_MIN or newer is needed, found: $(rust_found).$(
        printf ' %s' "No Debian package here brings it." \
            "Remedy: install Rust with rustup (https://www.rust-lang.org/tools/install), then run this again.")"
}

rust_found() {
    if command -v cargo >/dev/null; then
        cargo --version 2>/dev/null || printf 'a cargo that does not run'
    else
        printf 'no cargo'
    fi
}

rust_is_enough() {
    command -v cargo >/dev/null || return 1
    local version
    version=$(cargo --version 2>/dev/null | cut -d' ' -f2)
    [[ -n $version ]] && at_least "$version" "$RUST_MIN"
}

rustup_install() {
    quietly "$CACHE/logs/rustup.log" "Installing Rust $RUST_MIN with rustup" \
        rustup toolchain install "$RUST_MIN" --profile minimal -c rustfmt -c clippy || exit 1
    export RUSTUP_TOOLCHAIN=$RUST_MIN
    PATH=$HOME/.cargo/bin:$PATH
}

# install_rust_components: rustfmt and clippy, which only checks of the source need.
install_rust_components() {
    if cargo fmt --version >/dev/null 2>&1 && cargo clippy --version >/dev/null 2>&1; then
        return
    fi
    command -v rustup >/dev/null || fail "cargo fmt and cargo clippy are needed; this Rust was not installed with rustup: add them by hand"
    quietly "$CACHE/logs/rustup.log" "Adding rustfmt and clippy" rustup component add rustfmt clippy || exit 1
}

# install_browser: for tests of the web console.
install_browser() {
    command -v chromium >/dev/null && command -v chromedriver >/dev/null || apt_install chromium chromium-driver
}

# install_databases: Redis and MariaDB, for tests of the cut-over. These packages have the servers, but no service.
install_databases() {
    local -a missing=()
    command -v redis-check-rdb >/dev/null && command -v redis-cli >/dev/null || missing+=(redis-tools)
    [[ -x /usr/sbin/mariadbd ]] || missing+=(mariadb-server-core)
    command -v mysql >/dev/null || missing+=(mariadb-client-core)
    # They conflict with MySQL, which must not be removed for a test.
    ((${#missing[@]} == 0)) || apt_install --no-remove "${missing[@]}"
}

# install_packagers: the tools of deploy/package.sh.
install_packagers() {
    command -v dpkg-shlibdeps >/dev/null || apt_install dpkg-dev
    command -v rpmbuild >/dev/null || apt_install rpm
}

# fetch_validators: what knows the forms of compose and Kubernetes files.
fetch_validators() {
    command -v docker-compose >/dev/null || apt_install docker-compose
    install_packagers
    command -v systemd-analyze >/dev/null || apt_install systemd
    [[ ! -x $CACHE/validators/bin/kubernetes-validate ]] || return 0
    python3 -c 'import ensurepip' 2>/dev/null || apt_install python3-venv
    quietly "$CACHE/logs/validators.log" "Fetching the schemas of Kubernetes" \
        bash -c 'python3 -m venv "$1" && "$1/bin/pip" install --quiet kubernetes-validate' _ "$CACHE/validators" || exit 1
}

# fetch_prometheus: unpacks the server and promtool, because installing their package would start a service.
fetch_prometheus() {
    [[ ! -x $CACHE/promtool/usr/bin/promtool || ! -x $CACHE/promtool/usr/bin/prometheus ]] || return 0
    apt_offers prometheus || fail "no package has Prometheus: put prometheus and promtool into $CACHE/promtool/usr/bin, then run this again"
    mkdir -p "$CACHE/promtool"
    quietly "$CACHE/logs/promtool.log" "Fetching Prometheus" \
        bash -c 'cd "$1" && apt-get download prometheus && dpkg-deb -x prometheus_*.deb . && rm prometheus_*.deb' _ "$CACHE/promtool" || exit 1
}

# at_least HAVE WANT: compares dotted versions.
at_least() {
    [[ $(printf '%s\n%s\n' "$2" "$1" | sort -V | head -n 1) == "$2" ]]
}

# need_version NAME MINIMUM FOUND: for what Debian 12 has only in an older release. FOUND is the program's own output.
need_version() {
    local version=${3#"${3%%[0-9]*}"}
    if [[ -z $version ]] || ! at_least "$version" "$2"; then
        fail "$1 $2 or newer is needed, found: ${version:-none}. Install it, then run this again."
    fi
}

# === apt ===

apt_offers() {
    command -v apt-cache >/dev/null || return 1
    apt_refresh
    [[ $(apt_candidate "$1") != @(|"(none)") ]]
}

apt_candidate() {
    apt-cache policy "$1" 2>/dev/null | sed -n 's/^  Candidate: //p'
}

apt_offers_rustc() {
    apt_offers rustc || return 1
    local candidate
    candidate=$(apt_candidate rustc)
    at_least "${candidate%%+*}" "$RUST_MIN"
}

apt_install() {
    command -v apt-get >/dev/null || fail "missing: $*; this is no Debian: install them by hand, then run this again"
    as_root true 2>/dev/null || fail "missing: $*; run as root, or install them first: apt-get install $*"
    apt_refresh
    quietly "$CACHE/logs/apt-install.log" "Installing with apt: $*" \
        as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "$@" || exit 1
}

# Package lists are fetched at most once a run, and only when something has to be installed.
apt_refresh() {
    [[ -z ${APT_REFRESHED:-} ]] || return 0
    as_root true 2>/dev/null || return 0
    quietly "$CACHE/logs/apt-update.log" "Updating apt's package lists" as_root apt-get update || exit 1
    APT_REFRESHED=1
}

as_root() {
    if ((EUID == 0)); then
        "$@"
    else
        command -v sudo >/dev/null && sudo -n "$@"
    fi
}
