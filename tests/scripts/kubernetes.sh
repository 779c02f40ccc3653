#!/usr/bin/env bash
# Installs and upgrades the Helm chart on a real API server, and runs its pods from the image beside stock RocketMQ.
# Usage: tests/run.sh kubernetes [BINARY]; the default is a debug build. Needs root and micromamba.
# With SIDECAR_ONLY=1, it tests only deploy/kubernetes/sidecar.yml.
set -euo pipefail
shopt -s extglob inherit_errexit

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
for part in "$ROOT"/deploy/lib/{report,cache,install,conda,jars,go,processes,cluster,released}.sh \
    "$ROOT"/tests/scripts/lib/hosts.sh "$ROOT"/tests/kubernetes/*.sh; do
    # shellcheck source=/dev/null
    source "$part"
done

readonly CHART=$ROOT/deploy/helm NAMESRV=namesrv=10.0.0.1:9876
readonly FIRST_POD=timer-proxy-0.timer-proxy.shop.svc:9877 SECOND_POD=timer-proxy-1.timer-proxy.shop.svc:9877
SENT=0

prepare() {
    trap clean_up EXIT
    prepare_cache
    hash buildah jq nft haproxy 2>/dev/null || apt_install buildah jq nftables haproxy
    compile_go
    install_helm
    install_control_plane
    fetch_prometheus
    "$ROOT/deploy/render-manifests.sh" --check
    use_private_image_store
    prepare_packages "${1:-}" --image
}

# run POD ARGUMENT...: leaves what the proxy's command prints in $OUTPUT.
run() {
    in_pod "$1" "$NAME" "${@:2}" &>"$OUTPUT" || fail "'${*:2}' failed in $1: $(<"$OUTPUT")"
}

# await_rollout RELEASE [COMMAND]: runs the command after each pass.
await_rollout() {
    local deadline=$((SECONDS + 400)) has_updated replicas
    local is_updated='.metadata.generation == .status.observedGeneration and
        .status.updatedReplicas == .spec.replicas and .status.replicas == .spec.replicas'
    replicas=$(kubectl get statefulset "$1" -o 'jsonpath={.spec.replicas}')
    while ((SECONDS < deadline)); do
        has_updated=$(kubectl get statefulset "$1" -o json | jq "$is_updated")
        sync_pods
        "${2:-true}"
        [[ $has_updated != true || ${#READY_PODS[@]} != "$replicas" ]] || return 0
        sleep 1
    done
    fail "the rollout has not finished: $(kubectl get pods,events)"
}

# Through each ready pod, holds one message, and holds and cancels another.
send_and_cancel() {
    local pod
    ((${#READY_PODS[@]} > 0)) || fail "no pod is ready"
    for pod in "${READY_PODS[@]}"; do
        run "$pod" send --topic Orders --delay 1d --keys "kept order-$((++SENT))"
        run "$pod" send --topic Orders --delay 1d --keys "cancelled-$SENT"
        run "$pod" cancel --topic Orders "cancelled-$SENT"
    done
}

expect_only_kept_messages() {
    run "$1" list --topic Orders --limit 1000 --json
    diff <(grep -Eo '(order|cancelled)-[0-9]+' "$OUTPUT" | sort -V) <(seq -f 'order-%g' "$SENT") || fail "$1 lists other messages"
}

test_invalid_values() {
    local values pattern
    while read -r values pattern; do
        ! helm template "$CHART" --set "$NAMESRV,$values" &>"$OUTPUT" || fail "the chart accepts $values"
        expect "$pattern"
    done <<-TEXT
		namesrv= set namesrv
		replica=3 replica.* not allowed
		journal.enabled=false,persistence.enabled=false would lose its messages
		acl.accessKey=proxy needs acl.accountSecret
		tls.clients=required need tls.existingSecret
		tls.admin=required,tls.existingSecret=tls cannot reach each other
		tls.upstream=on needs tls.upstreamSecret
		external.brokerPorts=6 brokerPorts.*multiple
		external.enabled=true,settings.broker-ports=21000-21003 would not match the Services
		external.enabled=true,external.host=mq:9879 without a port
		external.enabled=true,external.host=\$(NODE_NAME) its only variables
		external.enabled=true,external.type=LoadBalancer needs external.host
		external.enabled=true,external.type=LoadBalancer,external.host=mq each pod has its own balancer
		external.enabled=true,external.type=LoadBalancer,external.host=mq,replicas=1 set external.sourceRanges
		external.enabled=true,external.sourceRanges={192.0.2.0/24} does not restrict node ports
		external.enabled=true,replicas=11 at most 10 replicas
		external.enabled=true,external.brokerPorts=128,replicas=4 at most 3 replicas
		external.enabled=true,external.brokerPorts=128,external.firstNodePort=31000 a multiple of 10000
	TEXT
    ! helm template "$CHART" --kube-version 1.27.0 --set "$NAMESRV,external.enabled=true" &>"$OUTPUT" || fail "the chart accepts 1.27"
    expect 'need Kubernetes 1.28'
}

test_installation() {
    local command
    say "Installing the chart"
    use_namespace shop
    kubectl apply --dry-run=server --warnings-as-errors -f "$ROOT/deploy/kubernetes"
    helm install timer-proxy "$CHART" --set "$NAMESRV"
    await_rollout timer-proxy
    send_and_cancel
    for command in check status health journal peers 'audit Orders'; do
        # shellcheck disable=SC2086 # the words are arguments
        run timer-proxy-0 $command
    done
    in_pod timer-proxy-0 sh -ec "$NAME export >backup.jsonl; cat backup.jsonl | $NAME import; tar cf /dev/null ."
    expect_only_kept_messages timer-proxy-0
}

test_upgrade() {
    local tokens=(kubectl get secret timer-proxy-tokens -o 'jsonpath={.data.tokens}') before topic topics=(Rolling{1..3})
    say "Upgrading it, during sends and cancels"
    cp "$WORK/pods/timer-proxy-0/root/etc/resolv.conf" "$WORK/"
    mount --bind "$WORK/resolv.conf" /etc/resolv.conf
    # Their routes and cached addresses expire at different times.
    for topic in "${topics[@]}"; do
        run timer-proxy-0 send --topic "$topic"
        start_client java /proc/1/ns/net "$topic" "$FIRST_POD;$SECOND_POD"
        await_traffic "$topic"
    done
    before=$("${tokens[@]}")
    helm upgrade timer-proxy "$CHART" --reuse-values --set settings.max-delay=730d,external.enabled=true,external.brokerPorts=128 \
        --set=monitoring.{serviceMonitor,prometheusRule,dashboard}=true >/dev/null
    await_rollout timer-proxy send_and_cancel
    # Until the clients have returned to the last pod.
    local end=$((SECONDS + 100))
    while ((SECONDS < end)); do
        await_traffic "${topics[@]}" >/dev/null
    done
    await_traffic "${topics[@]}"
    stop_clients
    ! grep -E -m 5 '^error|^request .* false$' "$WORK"/Rolling?.log || fail "these sends have failed"
    [[ $("${tokens[@]}") == "$before" ]] || fail "the upgrade has changed the token"
    run timer-proxy-0 send --topic Renewals --delay 700d --keys renewal
    expect_only_kept_messages timer-proxy-1
    kubectl get prometheusrule timer-proxy -o 'jsonpath={.spec}' | "$CACHE/promtool/usr/bin/promtool" check rules /dev/stdin
    kubectl get configmap timer-proxy-dashboard -o json | jq -j '.data[]' | cmp - "$ROOT/deploy/monitoring/grafana.json"
}

test_lost_volume() {
    say "Killing a pod, and deleting its volume"
    delete_claim timer-proxy-0
    remove_pod timer-proxy-0
    await_rollout timer-proxy
    expect_only_kept_messages timer-proxy-0
    run timer-proxy-0 reschedule --topic Orders kept --due 0s --expect "$SENT"
    local deadline=$((SECONDS + 60))
    until run timer-proxy-1 find --topic Orders kept --json && [[ $(grep -Eo '"state": ?"delivered"' "$OUTPUT" | wc -l) == "$SENT" ]]; do
        ((SECONDS < deadline)) || fail "not all $SENT messages are delivered: $(<"$OUTPUT")"
        sleep 1
    done
    say "All $SENT messages are delivered"
}

# outside_name_servers RELEASE: as the chart's notes give them.
outside_name_servers() {
    helm get notes "$1" | sed -n "/^Outside the cluster/ { n; n; s/ //g; s/NODE_[0-9]/$NODE_ADDRESS/g; p }"
}

test_node_ports() {
    local outside pod topic topics=(OutsideJava OutsideGo InsideJava)
    say "Running clients inside the cluster, and outside through NAT"
    ! in_namespace outside ip route get "$(<"$WORK/pods/timer-proxy-0/address")" &>/dev/null || fail "the outside has a route to a pod"
    run timer-proxy-0 check
    for topic in "${topics[@]}"; do
        run timer-proxy-0 send --topic "$topic"
    done
    outside=$(outside_name_servers timer-proxy)
    start_client java /run/netns/outside OutsideJava "$outside"
    start_client go /run/netns/outside OutsideGo "$outside"
    start_client java /proc/1/ns/net InsideJava "$FIRST_POD;$SECOND_POD"
    await_traffic "${topics[@]}"
    # A client uses one pod at a time, so each must be lost once. Sends fail until it refreshes its routes.
    for pod in timer-proxy-{0,1}; do
        say "Killing $pod"
        remove_pod "$pod"
        await_traffic "${topics[@]}"
        await_rollout timer-proxy
    done
    stop_clients
}

# send_from_outside NAME_SERVER ACCESS_KEY: with a wrong secret, so that only a whitelist can admit it.
send_from_outside() {
    in_namespace outside "$IMAGE_ROOT/usr/bin/$NAME" send --namesrv "$1" --topic Orders --delay 1d --keys "from-$2" \
        --access-key "$2" --secret-key-file <(echo wrong-secret) &>"$OUTPUT"
}

test_load_balancers() {
    local name_server name_servers rules=$WORK/acl-broker/conf/plain_acl.yml
    say "Installing it behind balancers that send the PROXY protocol"
    use_namespace balanced
    mkdir -p "${rules%/*}"
    cat >"$rules" <<YAML
accounts:
  - {accessKey: timer-proxy, secretKey: proxy-secret, admin: true}
  - {accessKey: listed-client, secretKey: client-secret, defaultTopicPerm: PUB, whiteRemoteAddress: $OUTSIDE_ADDRESS}
  - {accessKey: listed-balancer, secretKey: balancer-secret, defaultTopicPerm: PUB, whiteRemoteAddress: $BALANCER_ADDRESS}
YAML
    # The proxy applies the rules only for a broker with ACL.
    start_name_server "$RELEASE" "$WORK/acl-namesrv" 9976
    start_broker "$RELEASE" "$WORK/acl-broker" 10931 9976 broker-acl brokerIP1=10.0.0.1 aclEnable=true
    kubectl create secret generic acl --from-literal=secretKey=proxy-secret "--from-file=$rules"
    helm install balanced "$CHART" --set namesrv=10.0.0.1:9976,journal.enabled=false \
        --set=acl.{accessKey=timer-proxy,{rules,account}Secret=acl} \
        --set=external.{enabled=true,type=LoadBalancer,"host=$BALANCER_PREFIX\$(POD_INDEX)","proxyProtocolFrom={$BALANCER_ADDRESS}"} >/dev/null
    await_rollout balanced
    start_balancers
    IFS=';' read -ra name_servers < <(outside_name_servers balanced)
    ((${#name_servers[@]} == 2)) || fail "the notes list other name servers: ${name_servers[*]}"
    for name_server in "${name_servers[@]}"; do
        send_from_outside "$name_server" listed-client || fail "the client's address is not admitted: $(<"$OUTPUT")"
        ! send_from_outside "$name_server" listed-balancer || fail "the balancer's address is admitted"
        expect '[Ss]ignature'
    done
    in_namespace outside env ACCESS_KEY=listed-client SECRET_KEY=client-secret "$(go_driver)" "${name_servers[0]}" Orders 86400000 ||
        fail "the Go client cannot send through the balancers"
    run balanced-0 cancel --topic Orders from-listed-client --expect 2
    run balanced-1 check
}

# secret_value SELECTOR: of the Secret and the key that this JSON object names.
secret_value() {
    kubectl get secret "$(jq -r .name <<<"$1")" -o json | jq -j --argjson selector "$1" '.data[$selector.key] | @base64d'
}

# expect_scrape_with_token RELEASE POD: requests /metrics as the ServiceMonitor tells Prometheus to.
expect_scrape_with_token() {
    local endpoint scheme host port token
    local -a scrape
    endpoint=$(kubectl get servicemonitor "$1" -o 'jsonpath={.spec.endpoints[0]}')
    read -r scheme host port < <(jq -r '[.scheme, .tlsConfig.serverName, .port] | @tsv' <<<"$endpoint")
    port=$(kubectl get service "$1" -o "jsonpath={.spec.ports[?(@.name == '$port')].targetPort}")
    secret_value "$(jq .tlsConfig.ca.secret <<<"$endpoint")" >"$WORK/scrape-ca.crt"
    token=$(secret_value "$(jq .authorization.credentials <<<"$endpoint")")
    scrape=(curl -sS --include --noproxy '*' -m 10 -o "$OUTPUT" --cacert "$WORK/scrape-ca.crt"
        --resolve "$host:$port:$(<"$WORK/pods/$2/address")" "$scheme://$host:$port/metrics")
    "${scrape[@]}"
    expect '^HTTP/[0-9.]+ 401'
    "${scrape[@]}" -H "Authorization: Bearer $token"
    expect '^HTTP/[0-9.]+ 200'
    expect '^rocketmq_timer_proxy_store_pending'
}

test_secrets() {
    local read_token
    say "Installing it with TLS, an account and existing tokens"
    use_namespace secure
    cd "$WORK"
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=proxy -keyout tls.key -out tls.crt \
        -addext basicConstraints=critical,CA:FALSE -addext subjectAltName=DNS:secure,IP:127.0.0.1 2>/dev/null
    read_token=$(openssl rand -hex 16)
    printf '%s\n' "operators full $(openssl rand -hex 16)" "prometheus read $read_token" \
        "shipping team $(openssl rand -hex 16) ship-*" >team-tokens
    kubectl create secret generic scraper "--from-literal=token=$read_token"
    kubectl create secret generic all --from-file={tls.crt,tls.key,ca.crt=tls.crt,tokens=team-tokens} --from-literal=secretKey=proxy-secret \
        '--from-literal=plain_acl.yml=accounts: [{accessKey: timer-proxy, secretKey: proxy-secret, admin: true}]'
    helm install secure "$CHART" --set "$NAMESRV,persistence.enabled=false,acl.accessKey=timer-proxy,tls.peers=true" \
        --set={{tokens,tls}.existing,acl.{rules,account}}Secret=all --set=tls.{clients,admin}=required \
        --set=monitoring.{serviceMonitor=true,tokenSecret=scraper} >/dev/null
    await_rollout secure
    run secure-0 send --tls --topic Orders --delay 1d --keys secured \
        --access-key timer-proxy --secret-key-file "/etc/$NAME/account/secretKey"
    run secure-0 cancel --topic Orders secured
    run secure-1 check
    expect_scrape_with_token secure secure-0
}

if is_isolated && [[ -n ${SIDECAR_ONLY:-} ]]; then
    OUTPUT=$WORK/command.log
    create_network
    start_control_plane disruption,garbagecollector
    start_node
    create_outside
    start_rocketmq
    test_sidecar
    test_sidecar_upgrade
elif is_isolated; then
    OUTPUT=$WORK/command.log
    test_invalid_values
    create_network
    start_control_plane disruption,garbagecollector
    define_operator_kind ServiceMonitor
    define_operator_kind PrometheusRule
    start_node
    create_outside
    test_typed_values
    test_subchart
    test_changed_values
    start_rocketmq
    test_installation
    test_upgrade
    test_lost_volume
    test_node_ports
    test_uninstallation
    test_load_balancers
    test_secrets
    test_sidecar
    test_sidecar_upgrade
    say "The chart and the image work"
else
    prepare "$@"
    run_isolated
fi
