#!/usr/bin/env bash
# Installs and upgrades the Helm chart on a real API server, and runs its pods from the image beside stock RocketMQ.
# Usage: tests/run.sh kubernetes [BINARY]; the default is a debug build. Needs root and micromamba.
set -euo pipefail
shopt -s extglob inherit_errexit

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
for part in "$ROOT"/deploy/lib/{report,cache,install,conda,jars,processes,cluster}.sh \
    "$ROOT"/tests/scripts/lib/hosts.sh "$ROOT"/tests/kubernetes/*.sh; do
    # shellcheck source=/dev/null
    source "$part"
done

readonly CHART=$ROOT/deploy/helm NAMESRV=namesrv=10.0.0.1:9876
SENT=0

prepare() {
    local storage
    trap clean_up EXIT
    prepare_cache
    hash buildah dnsmasq jq 2>/dev/null || apt_install buildah dnsmasq-base jq
    install_helm
    install_control_plane
    fetch_prometheus
    "$ROOT/deploy/render-manifests.sh" --check
    scratch_dir storage
    export CONTAINERS_STORAGE_CONF=$storage/storage.conf IMAGE_BUILDER=buildah
    printf '[storage]\ndriver="vfs"\ngraphroot="%s/images"\nrunroot="%s/run"\n' "$storage" "$storage" >"$CONTAINERS_STORAGE_CONF"
    prepare_packages "${1:-}" --image
}

# run POD ARGUMENT...: leaves what the proxy's command prints in $OUTPUT.
run() {
    in_pod "$1" "$NAME" "${@:2}" &>"$OUTPUT" || fail "'${*:2}' failed in $1: $(<"$OUTPUT")"
}

# await_rollout RELEASE [COMMAND]: runs the command after each pass.
await_rollout() {
    local deadline=$((SECONDS + 400)) has_updated
    local is_updated='.metadata.generation == .status.observedGeneration and .status.updatedReplicas == 2'
    while ((SECONDS < deadline)); do
        has_updated=$(kubectl get statefulset "$1" -o json | jq "$is_updated")
        sync_pods
        "${2:-true}"
        [[ $has_updated != true || ${#READY_PODS[@]} != 2 ]] || return 0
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
	TEXT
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
    local tokens=(kubectl get secret timer-proxy-tokens -o 'jsonpath={.data.tokens}') before
    say "Upgrading it, during sends and cancels"
    before=$("${tokens[@]}")
    helm upgrade timer-proxy "$CHART" --reuse-values --set settings.max-delay=730d \
        --set=monitoring.{serviceMonitor,prometheusRule,dashboard}=true >/dev/null
    await_rollout timer-proxy send_and_cancel
    [[ $("${tokens[@]}") == "$before" ]] || fail "the upgrade has changed the token"
    run timer-proxy-0 send --topic Renewals --delay 700d
    expect_only_kept_messages timer-proxy-1
    kubectl get prometheusrule timer-proxy -o 'jsonpath={.spec}' | "$CACHE/promtool/usr/bin/promtool" check rules /dev/stdin
    kubectl get configmap timer-proxy-dashboard -o json | jq -j '.data[]' | cmp - "$ROOT/deploy/monitoring/grafana.json"
}

test_lost_volume() {
    say "Killing a pod, and deleting its volume"
    kubectl patch pvc timers-timer-proxy-0 -p 'metadata: {finalizers: null}'
    kubectl delete pvc timers-timer-proxy-0 --timeout 30s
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

test_secrets() {
    say "Installing it with TLS, an account and existing tokens"
    use_namespace secure
    cd "$WORK"
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=proxy -keyout tls.key -out tls.crt \
        -addext basicConstraints=critical,CA:FALSE -addext subjectAltName=DNS:secure,IP:127.0.0.1 2>/dev/null
    kubectl create secret generic all --from-file={tls.crt,tls.key,ca.crt=tls.crt} --from-literal=secretKey=proxy-secret \
        "--from-literal=tokens=operators full $(openssl rand -hex 16)" \
        '--from-literal=plain_acl.yml=accounts: [{accessKey: timer-proxy, secretKey: proxy-secret, admin: true}]'
    helm install secure "$CHART" --set "$NAMESRV,persistence.enabled=false,acl.accessKey=timer-proxy,tls.peers=true" \
        --set={{tokens,tls}.existing,acl.{rules,account}}Secret=all --set=tls.{clients,admin}=required >/dev/null
    await_rollout secure
    run secure-0 send --tls --topic Orders --delay 1d --keys secured \
        --access-key timer-proxy --secret-key-file "/etc/$NAME/account/secretKey"
    run secure-0 cancel --topic Orders secured
    run secure-1 check
}

if is_isolated; then
    OUTPUT=$WORK/command.log
    test_invalid_values
    create_network
    start_control_plane
    define_operator_kind ServiceMonitor
    define_operator_kind PrometheusRule
    start_node
    start_rocketmq
    test_installation
    test_upgrade
    test_lost_volume
    test_secrets
    say "The chart and the image work"
else
    prepare "$@"
    run_isolated
fi
