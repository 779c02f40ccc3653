# shellcheck shell=bash
# The way into the cluster: haproxy in the namespace "balancer", and a real kube-proxy in "gateway".
# The namespace "outside" can reach only these two.

readonly NODE_ADDRESS=192.0.2.1 OUTSIDE_ADDRESS=192.0.2.2 BALANCER_ADDRESS=192.0.2.3 GATEWAY_ADDRESS=10.0.0.3
# The balancer of a pod has this address, followed by the pod's index.
readonly BALANCER_PREFIX=192.0.2.1
CLIENT_PIDS=()

in_namespace() {
    nsenter "--net=/run/netns/$1" "${@:2}"
}

create_outside() {
    ip netns add gateway
    ip link add gateway up master lan type veth peer name eth0 netns gateway
    printf '%s\n' 'link add wan type bridge' "address add $GATEWAY_ADDRESS/24 dev eth0" "address add $NODE_ADDRESS/24 dev wan" \
        'link set '{lo,eth0,wan}' up' | ip -n gateway -batch -
    in_namespace gateway sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
    create_outside_host outside "$OUTSIDE_ADDRESS"
    create_outside_host balancer "$BALANCER_ADDRESS" "$BALANCER_PREFIX"{0,1}
    kubectl create -f - <<YAML
apiVersion: v1
kind: Node
metadata: {name: node}
status: {addresses: [{type: InternalIP, address: $NODE_ADDRESS}]}
YAML
    # With these zeros, it leaves the machine's connection tracking as it is.
    in_namespace gateway kube-proxy --kubeconfig "$KUBECONFIG" --hostname-override node --proxy-mode nftables \
        --cluster-cidr 10.0.0.0/24 --conntrack-{max-per-core,tcp-timeout-{established,close-wait}}=0 &>"$WORK/kube-proxy.log" &
}

# create_outside_host NAMESPACE ADDRESS...
create_outside_host() {
    ip netns add "$1"
    ip -n gateway link add name "$1" up master wan type veth peer name eth0 netns "$1"
    { printf 'address add %s/24 dev eth0\n' "${@:2}" && printf 'link set %s up\n' lo eth0; } | ip -n "$1" -batch -
}

# Pod 0 gets version 1 of the PROXY protocol, and pod 1 gets version 2.
start_balancers() {
    local index port node_port options=(send-proxy send-proxy-v2)
    {
        printf '%s\n' defaults 'mode tcp' 'timeout '{connect,client,server}' 5m'
        while read -r index port node_port; do
            printf '%s\n' "listen pod-$index-$port" "bind $BALANCER_PREFIX$index:$port" "server node $NODE_ADDRESS:$node_port ${options[index]}"
        done < <(kubectl get services -o json | jq -r '.items[].spec | select(.type == "LoadBalancer") |
            .selector["statefulset.kubernetes.io/pod-name"][-1:] + (.ports[] | " \(.port) \(.nodePort)")')
    } >"$WORK/haproxy.cfg"
    in_namespace balancer haproxy -D -f "$WORK/haproxy.cfg"
}

# start_client java|go NAMESPACE_FILE TOPIC NAME_SERVERS: it sends messages with a delay of 2 s, and consumes them.
start_client() {
    local -a command=("$(go_driver)" application)
    [[ $1 == go ]] || command=(java "${JVM_FLAGS[@]}" "-Duser.home=$WORK/$3" -cp "$(jars_dir "$RELEASE")/*" "$ROOT/tests/kubernetes/Application.java")
    nsenter "--net=$2" "${command[@]}" "$4" "$3" &>"$WORK/$3.log" </dev/null &
    CLIENT_PIDS+=("$!")
    disown
}

# confirmed_sends TOPIC SINCE_MS: prints "KEY START_MS".
confirmed_sends() {
    awk -v since="$2" '$1 == "request" && $2 == "delayed" && $4 >= since && $6 == "true" { print $3, $4 }' "$WORK/$1.log"
}

# await_traffic TOPIC...: each client must send ten more messages, and consume all that it has sent, none of them early.
await_traffic() {
    local topic since deadline=$((SECONDS + 180)) sends=$WORK/sends missing
    since=$(now_ms)
    for topic; do
        until (($(confirmed_sends "$topic" "$since" | wc -l) >= 10)); do
            ((SECONDS < deadline)) || fail "the client of $topic cannot send: $(tail -n 5 "$WORK/$topic.log")"
            sleep 1
        done
        confirmed_sends "$topic" 0 >"$sends"
        while missing=$(awk 'NR == FNR { if ($1 == "consumed") seen[$2]; next } !($1 in seen) { print $1 }' "$WORK/$topic.log" "$sends") &&
            [[ -n $missing ]]; do
            ((SECONDS < deadline)) || fail "the client of $topic has not consumed: ${missing//$'\n'/ }"
            sleep 1
        done
        ! awk 'NR == FNR { due[$1] = $2 + 2000; next } $1 == "consumed" && $2 in due && $3 < due[$2]' "$sends" "$WORK/$topic.log" | grep . ||
            fail "these messages of $topic were early"
        say "$topic: $(wc -l <"$sends") sent and consumed, $(grep -c '^error' "$WORK/$topic.log") failed sends, after $SECONDS s"
    done
}

stop_clients() {
    local pid
    for pid in "${CLIENT_PIDS[@]}"; do
        stop_process "$pid" KILL
    done
    CLIENT_PIDS=()
}
