# shellcheck shell=bash
# Hosts with their own network and mount namespaces, beside a stock RocketMQ cluster. Needs root.
# Needs report.sh, cache.sh, install.sh, jars.sh, processes.sh and cluster.sh.

# shellcheck disable=SC2034 # the callers read it
readonly NAME=rocketmq-timer-proxy RELEASE=4.9.7

# prepare_packages [BINARY [OPTION...]]: builds them in $WORK/packages, by default from a debug build.
prepare_packages() {
    local binary=${1:-}
    ((EUID == 0)) || fail "creating namespaces needs root"
    trap clean_up EXIT
    prepare_cache
    install_java
    hash ip curl openssl 2>/dev/null || apt_install iproute2 curl openssl
    fetch_jars "$RELEASE"
    scratch_dir WORK
    if [[ -z $binary ]]; then
        binary=$WORK/binary
        build_unoptimized "$binary" dev
    fi
    "$ROOT/deploy/package.sh" --binary "$binary" --out "$WORK/packages" "${@:2}"
    # The upgrade installs the same files under a higher version.
    mkdir "$WORK/packages/new"
    dpkg-deb --raw-extract "$WORK"/packages/*.deb "$WORK/next"
    sed -i '/^Version:/s/$/+next/' "$WORK/next/DEBIAN/control"
    dpkg-deb -Znone --build "$WORK/next" "$WORK/packages/new" >/dev/null
}

# Runs the calling script again, without a network. All processes, mounts and interfaces end with it.
run_isolated() {
    WORK=$WORK unshare --net --pid --fork --kill-child --mount-proc "$0" || {
        save_logs
        exit 1
    }
}

is_isolated() {
    [[ $$ == 1 && -d ${WORK:-}/packages ]]
}

create_network() {
    ip link set lo up
    # Otherwise its MAC address changes when a host leaves.
    ip link add lan address 02:00:00:00:00:01 type bridge
    ip address add 10.0.0.1/24 dev lan
    ip address add 10.0.0.2/24 dev lan
    ip link set lan up
}

start_rocketmq() {
    start_name_server "$RELEASE" "$WORK/namesrv" 9876
    start_broker "$RELEASE" "$WORK/master" 10911 9876 broker-a brokerIP{1,2}=10.0.0.1 brokerRole=SYNC_MASTER
    start_broker "$RELEASE" "$WORK/slave" 10921 9876 broker-a brokerIP{1,2}=10.0.0.1 brokerRole=SLAVE brokerId=1
    # Replication starts when the slave reports its offset, several seconds after it has registered.
    timeout 120 sh -c 'until ss -ti sport = :10912 | grep -q bytes_received; do sleep 0.2; done' ||
        fail "the slave has not connected to its master"
}

# create_host ADDRESS: it sees this machine's programs, but its changes stay in its own directory.
create_host() {
    local dir=$WORK/$1 link=host${1##*.} pid
    mkdir -p "$dir"/{home,{etc,usr}/{upper,work},var/{lib/apt/lists,cache/apt/archives,log/apt,tmp}}
    cp -a /var/lib/dpkg "$dir/var/lib/"
    cp -al "$WORK"/packages/* "$dir/home/"
    read -r pid < <(unshare --net --mount "$ROOT/tests/walkthrough/boot" "$dir")
    echo "$pid" >"$dir/pid"
    ip link add "$link" type veth peer name eth0 netns "$pid"
    ip link set "$link" master lan up
    on "$1" "ip link set lo up; ip address add $1/24 dev eth0; ip link set eth0 up"
}

# on ADDRESS SCRIPT. The time limit only ends a wait that would never succeed.
on() {
    timeout 600 nsenter --target "$(<"$WORK/$1/pid")" --net --mount --wd \
        env -i PATH=/usr/sbin:/usr/bin "HOME=$WORK/$1/home" "WORK=$WORK" bash -ec "$2" </dev/null 2>&1
}

# expect PATTERN: the file $OUTPUT must match.
expect() {
    grep -Eq -- "$1" "$OUTPUT" || fail "expected '$1' in: $(<"$OUTPUT")"
}
