# shellcheck shell=bash
# The chart's values, on the API server. No pod runs.

readonly TYPED_VALUES=$ROOT/tests/kubernetes/typed-values.yaml

test_typed_values() {
    local -a variables
    local pid stdout
    say "Starting the proxy with unquoted values"
    use_namespace typed
    helm install typed "$CHART" --values "$TYPED_VALUES" >/dev/null
    kubectl get statefulset typed -o json >"$OUTPUT"
    expect 'proxy:20270102"'
    expect '"cost-center": "1000000"'
    expect '"serviceAccountName": "default"'
    mapfile -t variables < <(jq -r '.spec.template.spec.containers[0].env[] | select(.value) | "\(.name)=\(.value)"' "$OUTPUT" | tr -d '()$')
    echo "operators full $(openssl rand -hex 16)" >"$WORK/tokens"
    chmod 600 "$WORK/tokens"
    exec {stdout}< <(exec env "${variables[@]}" "$IMAGE_ROOT/usr/bin/$NAME" serve --advertise 10.0.0.1 --peers 127.0.0.1:3 \
        --data-dir "$WORK/typed" --admin-token-file "$WORK/tokens" 2>"$OUTPUT")
    pid=$!
    read -r -t 60 -u "$stdout" || fail "no ready line: $(<"$OUTPUT")"
    stop_process "$pid" KILL
    expect 'max-pending="[*=]*5000000"'
    expect 'route-to-peer="false"'
}

test_subchart() {
    mkdir -p "$WORK/parent/charts"
    cp -r "$CHART" "$WORK/parent/charts/$NAME"
    echo "{apiVersion: v2, name: shop, version: 1.0.0, dependencies: [{name: $NAME, version: '*', condition: $NAME.enabled}]}" \
        >"$WORK/parent/Chart.yaml"
    helm install shop "$WORK/parent" "--set=$NAME."{"$NAMESRV",enabled=true,fullnameOverride=timers} >/dev/null
    kubectl get statefulset timers
}

# change_value ASSIGNMENTS: in the release "older", whose objects must change.
change_value() {
    local before
    before=$(helm get manifest older)
    helm upgrade older "$CHART" --reuse-values --set "$1" >"$OUTPUT"
    [[ $(helm get manifest older) != "$before" ]] || fail "$1 has no effect"
}

test_changed_values() {
    local values upgrade=(helm upgrade older "$CHART" --reuse-values --set)
    say "Upgrading from the chart of the last release, and changing each value"
    git -C "$ROOT" archive --prefix older/ "$LAST_RELEASE:deploy/helm" | tar -x -C "$WORK"
    # Values that have been reused since the first chart lack this key.
    sed -i '/^  externalTrafficPolicy:/d' "$WORK/older/values.yaml"
    helm install older "$WORK/older" --set "$NAMESRV" >/dev/null
    helm upgrade older "$CHART" --reuse-values >/dev/null
    for values in settings.max-delay=730d resources.requests.memory=2Gi tokens.existingSecret=own \
        acl.accessKey=12345678,acl.accountSecret=own,acl.rulesSecret=own \
        tls.existingSecret=own,tls.admin=permissive tls.peers=true tls.{admin,clients}=required \
        monitoring.{serviceMonitor,prometheusRule,dashboard}=true antiAffinity=required replicas=3 podLabels.team=shop \
        external.enabled=true,external.firstNodePort=31000; do
        change_value "$values"
    done
    change_value 'external.proxyProtocolFrom={10.0.0.9}'
    expect 'set external.externalTrafficPolicy=Local'
    change_value external.externalTrafficPolicy=Local
    [[ $(kubectl get service older-0-external -o 'jsonpath={.spec.externalTrafficPolicy}') == Local ]] || fail "the policy is not Local"
    change_value external.enabled=false
    ! "${upgrade[@]}" persistence.size=40Gi &>"$OUTPUT" || fail "the size of a claim template has changed"
    expect 'kubectl delete statefulset older --cascade=orphan'
    kubectl delete statefulset older --cascade=orphan
    "${upgrade[@]}" persistence.size=40Gi >/dev/null
}
