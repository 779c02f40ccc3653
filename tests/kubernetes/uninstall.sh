# shellcheck shell=bash
# The steps under "Uninstall" in docs/guide/kubernetes.md, on the release timer-proxy.

# delete_claim POD: no controller removes its finalizer here.
delete_claim() {
    kubectl patch pvc "timers-$1" -p 'metadata: {finalizers: null}'
    kubectl delete pvc "timers-$1" --timeout 30s
}

drain_release() {
    local deadline=$((SECONDS + 60))
    run timer-proxy-0 send --topic Renewals --name reminder --repeat 1d --delay 1d
    run timer-proxy-1 cancel --topic Renewals --name reminder
    run timer-proxy-0 reschedule --topic Renewals renewal --due 0s
    until run timer-proxy-0 status --json && jq -e '.pending == 0' "$OUTPUT" >/dev/null; do
        ((SECONDS < deadline)) || fail "messages are still pending: $(<"$OUTPUT")"
        sleep 1
    done
}

# retire_journal POD
retire_journal() {
    local name=shop-$1
    run "$1" journal
    expect "^$name .* $name +owner"
    run "$1" journal --retire "$name"
    expect "^$name .* $name +retired"
}

await_no_pods() {
    local deadline=$((SECONDS + 200))
    until [[ -z $(kubectl get pods -o name) ]]; do
        ((SECONDS < deadline)) || fail "the pods remain: $(kubectl get pods)"
        sync_pods
        sleep 1
    done
}

test_uninstallation() {
    local pod remaining
    say "Uninstalling it, after $SECONDS s"
    drain_release
    for pod in timer-proxy-{0,1}; do
        retire_journal "$pod"
    done
    helm uninstall timer-proxy
    await_no_pods
    remaining=$(kubectl get statefulsets,services,secrets,pdb,servicemonitors,prometheusrules,pvc -o name)
    [[ $remaining == "$(printf 'persistentvolumeclaim/timers-timer-proxy-%s\n' 0 1)" ]] || fail "these objects remain: $remaining"
    for pod in timer-proxy-{0,1}; do
        delete_claim "$pod"
    done

    say "Installing it again under the same name, after $SECONDS s"
    helm install timer-proxy "$CHART" --set "$NAMESRV" >/dev/null
    await_rollout timer-proxy
    run timer-proxy-0 send --topic Renewals --delay 1d --name reminder
    run timer-proxy-1 cancel --topic Renewals --name reminder
    run timer-proxy-0 check
}
