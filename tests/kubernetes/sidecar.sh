# shellcheck shell=bash
# Scales deploy/kubernetes/sidecar.yml up and down. The proxy's commands stand in for the producer.

SIDECAR_ROUNDS=0
SIDECAR_TOPIC=Payments

# One pod holds a message and a timeout, and registers the series. The next one cancels the timeout.
use_next_sidecar() {
    local round=$((++SIDECAR_ROUNDS)) count=${#READY_PODS[@]} pod
    ((count > 0)) || fail "no pod is ready"
    pod=${READY_PODS[round % count]}
    run "$pod" send --topic "$SIDECAR_TOPIC" --delay 1d --keys "kept order-$round"
    run "$pod" send --topic "$SIDECAR_TOPIC" --delay 1d --keys "cancelled-$round" --name "timeout-$round"
    run "$pod" send --topic "${SIDECAR_TOPIC}Reports" --name report --repeat 1d --delay 1d
    run "${READY_PODS[(round + 1) % count]}" cancel --topic "$SIDECAR_TOPIC" --name "timeout-$round"
}

# Uses each ready pod, and then requires the kept messages, no timeout, and one series.
check_sidecars() {
    local pod
    for pod in "${READY_PODS[@]}"; do
        use_next_sidecar
    done
    run "$pod" list --topic "$SIDECAR_TOPIC" --limit 1000 --json
    diff <(grep -Eo '(order|cancelled)-[0-9]+' "$OUTPUT" | sort -V) <(seq -f 'order-%g' "$SIDECAR_ROUNDS") ||
        fail "$pod lists other messages"
    run "$pod" list --topic "${SIDECAR_TOPIC}Reports" --state series --json
    [[ $(grep -Eo '"state":' "$OUTPUT" | wc -l) == 1 ]] || fail "$pod does not list one series: $(<"$OUTPUT")"
}

# scale_sidecars REPLICAS [COMMAND]
scale_sidecars() {
    say "Scaling to $1 replicas, after $SECONDS s"
    kubectl scale statefulset orders --replicas "$1"
    await_rollout orders "${2:-true}"
    check_sidecars
}

# DNS lists a removed pod for up to 30 s.
await_clean_sidecar_status() {
    local deadline=$((SECONDS + 60))
    local is_clean='.conditions | all(.code == "journal-taken-over" or (.code | test("^(journal|peer)-") | not))'
    until in_pod "$1" "$NAME" status --json >"$OUTPUT" && jq -e "$is_clean" "$OUTPUT" >/dev/null; do
        ((SECONDS < deadline)) || fail "the status of $1 is not clean: $(<"$OUTPUT")"
        sleep 1
    done
}

test_sidecar() {
    local deadline
    say "Installing the sidecar manifest"
    use_namespace sidecar
    kubectl create secret generic orders-timer-proxy-tokens "--from-literal=tokens=operators full $(openssl rand -hex 16)"
    apply_sidecar_manifest orders 1 <"$ROOT/deploy/kubernetes/sidecar.yml"
    run orders-0 send --topic "$SIDECAR_TOPIC"
    run orders-0 send --topic "${SIDECAR_TOPIC}Reports"
    check_sidecars
    await_clean_sidecar_status orders-0
    scale_sidecars 10 use_next_sidecar
    await_clean_sidecar_status orders-9
    say "Restarting the pods, during sends and cancels"
    kubectl rollout restart statefulset orders
    await_rollout orders use_next_sidecar
    scale_sidecars 5 use_next_sidecar
    scale_sidecars 2
    scale_sidecars 4
    await_clean_sidecar_status orders-3
    scale_sidecars 1
    run orders-0 reschedule --topic "$SIDECAR_TOPIC" kept --due 0s --expect "$SIDECAR_ROUNDS"
    deadline=$((SECONDS + 60))
    until run orders-0 list --topic "$SIDECAR_TOPIC" --state delivered --limit 1000 --json &&
        [[ $(grep -Eo '"state": ?"delivered"' "$OUTPUT" | wc -l) == "$SIDECAR_ROUNDS" ]]; do
        ((SECONDS < deadline)) || fail "not all $SIDECAR_ROUNDS messages are delivered: $(<"$OUTPUT")"
        sleep 1
    done
    await_clean_sidecar_status orders-0
    say "The sidecars have delivered all $SIDECAR_ROUNDS messages, after $SECONDS s"
}

# apply_sidecar_manifest NAME REPLICAS: reads it from the standard input.
apply_sidecar_manifest() {
    sed -e 's/rocketmq-namesrv:9876/10.0.0.1:9876/' -e "s/orders/$1/g" -e "s/replicas: 1$/replicas: $2/" | kubectl apply -f -
    await_rollout "$1"
}

test_sidecar_upgrade() {
    say "Upgrading the sidecar manifest of the last release, after a scale-down"
    use_namespace earlier
    SIDECAR_ROUNDS=0
    SIDECAR_TOPIC=Invoices
    kubectl create secret generic billing-timer-proxy-tokens "--from-literal=tokens=operators full $(openssl rand -hex 16)"
    apply_sidecar_manifest billing 3 < <(git -C "$ROOT" show "$LAST_RELEASE:deploy/kubernetes/sidecar.yml")
    run billing-0 send --topic "$SIDECAR_TOPIC"
    run billing-0 send --topic "${SIDECAR_TOPIC}Reports"
    check_sidecars
    kubectl scale statefulset billing --replicas 2
    await_rollout billing

    apply_sidecar_manifest billing 3 <"$ROOT/deploy/kubernetes/sidecar.yml"
    check_sidecars
    await_clean_sidecar_status billing-2
    say "The upgraded sidecars have all messages, after $SECONDS s"
}
