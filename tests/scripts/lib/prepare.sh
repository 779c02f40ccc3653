# shellcheck shell=bash
# Installs the brokers, clients and tools of the tests, and exports their paths.
# Needs the parts of deploy/lib that tests/run.sh sources.

# export_jars VERSION...
export_jars() {
    local version
    for version in "$@"; do
        fetch_jars "$version"
        export "ROCKETMQ_TIMER_PROXY_TEST_JARS_${version//[.-]/_}=$(jars_dir "$version")"
    done
}

# export_java_clients VERSION...: their jars, and the driver compiled against each.
export_java_clients() {
    local version
    export_jars "$@"
    for version in "$@"; do
        compile_java "$version"
        export "ROCKETMQ_TIMER_PROXY_TEST_CLASSES_${version//./_}=$(classes_dir "$version")"
    done
}

# export_other_clients [NAME]...: the clients of tests/interop/cases/other_clients.rs. The large ones must be named.
export_other_clients() {
    local name default='ons node python'
    if [[ $(uname -m) != x86_64 ]]; then
        say "Leaving out the Python client, which is available only for x86-64"
        default='ons node'
    fi
    export ROCKETMQ_TIMER_PROXY_TEST_CLIENTS="${ROCKETMQ_TIMER_PROXY_TEST_CLIENTS:-$default} $*"
    # client_features.rs always needs the Spring driver.
    for name in $ROCKETMQ_TIMER_PROXY_TEST_CLIENTS spring; do
        install_client "$name"
        export "ROCKETMQ_TIMER_PROXY_TEST_CLIENT_${name^^}=$(client_dir "$name")"
    done
}

# export_java_8: for the Spring example. Debian has no such JDK. The subshell keeps it off the PATH.
export_java_8() {
    local variable=ROCKETMQ_TIMER_PROXY_TEST_JAVA_8_HOME version=8.0.472
    [[ -z ${!variable:-} ]] || return 0
    if ! command -v micromamba >/dev/null; then
        say "The Spring example's test on Java 8 needs micromamba, or a JDK in $variable"
        return
    fi
    (with_cache_lock conda_install openjdk "$version")
    export "$variable=$CACHE/tools/openjdk-$version"
}

# needs_only_rust ARGUMENT...: whether these arguments of `cargo test` select only targets that run no other program.
needs_only_rust() {
    local has_target=false
    while (($# > 0)) && [[ $1 != -- ]]; do
        case $1 in
            --lib | --bins | --doc | --test=@(suite|allocations|crash)) has_target=true ;;
            --test) [[ ${2:-} == @(suite|allocations|crash) ]] && has_target=true || return 1 ;;
            --test=* | --tests | --all-targets) return 1 ;;
        esac
        shift
    done
    $has_target
}

prepare_main_paths() {
    export_java_clients 4.9.7
    claim_target
}

# prepare_everything [CLIENT]...
prepare_everything() {
    local prefix=ROCKETMQ_TIMER_PROXY_TEST
    export_java_clients 4.3.0 4.9.7 5.3.3
    export_jars 4.7.1 4.8.0-broker 5.3.3-broker 2.2.3-spring cron
    # Only the interop suite, which selects its brokers, runs the oldest one.
    [[ -z ${ROCKETMQ_TIMER_PROXY_TEST_BROKERS:-} ]] || export_jars 4.2.0-broker
    export_java_8
    compile_go
    export_other_clients "$@"
    install_browser
    install_databases
    fetch_prometheus
    fetch_validators
    export "${prefix}_GO=$(go_driver)" "${prefix}_CHROMEDRIVER=$(command -v chromedriver)" \
        "${prefix}_KUBERNETES_VALIDATE=$CACHE/validators/bin/kubernetes-validate" \
        "${prefix}_MAVEN_REPOSITORY=$CACHE/m2" "${prefix}_PROMTOOL=$CACHE/promtool/usr/bin/promtool"
    claim_target
    build_release "${prefix}_RELEASED" "$LAST_RELEASE"
    export "${prefix}_RELEASED"
}
