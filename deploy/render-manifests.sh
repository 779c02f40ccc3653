#!/usr/bin/env bash
# Copies the alerts and the dashboard into the Helm chart, and renders the plain Kubernetes manifests from it.
# With --check, it only compares them.
set -euo pipefail
shopt -s extglob inherit_errexit

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
for part in report cache conda; do
    # shellcheck source=/dev/null
    source "$ROOT/deploy/lib/$part.sh"
done

# render FILE SUMMARY VALUES
render() {
    local file=$ROOT/deploy/kubernetes/$1 text
    text=$(
        cat <<-TEXT
			# $2
			# deploy/render-manifests.sh generates this file from deploy/helm. See docs/guide/kubernetes.md.
			# In your copy, set the image and ROCKETMQ_TIMER_PROXY_NAMESRV. Create the token first:
			#   kubectl create secret generic timer-proxy-tokens --from-literal="tokens=operators full \$(openssl rand -hex 16)"
		TEXT
        helm template timer-proxy "$ROOT/deploy/helm" \
            --set "namesrv=rocketmq-namesrv:9876,tokens.existingSecret=timer-proxy-tokens,$3" | sed '/^# Source:/d; /^$/d'
    )
    # A manifest can be applied to any namespace, which then keeps its journals apart from others.
    # shellcheck disable=SC2016 # Kubernetes expands the variable
    text=$(sed -E 's/([",])default-(timer-proxy-[0-9]|\$\(POD_NAME\))/\1$(POD_NAMESPACE)-\2/g' <<<"$text")
    if [[ $MODE == --check ]]; then
        diff "$file" - <<<"$text" || fail "$1 differs from the chart: run deploy/render-manifests.sh"
    else
        printf '%s\n' "$text" >"$file"
    fi
}

# copy_into_chart FILE. Helm reads nothing outside a chart, and logs each symbolic link on every command.
copy_into_chart() {
    local source=$ROOT/deploy/monitoring/$1 copy=$ROOT/deploy/helm/files/$1
    if [[ $MODE == --check ]]; then
        cmp "$source" "$copy" || fail "the chart's $1 is outdated: edit it in deploy/monitoring, and run deploy/render-manifests.sh"
    else
        cp "$source" "$copy"
    fi
}

readonly MODE=$*
[[ $MODE == @(|--check) ]] || fail "usage: deploy/render-manifests.sh [--check]"
prepare_cache
install_helm
copy_into_chart alerts.yml
copy_into_chart grafana.json
render journal.yml 'Two proxies with a journal, and no volume claims. Their pod names must be unique in the RocketMQ cluster.' \
    persistence.enabled=false,journal.namespaced=false
render tier.yml 'Two proxies with a journal and volume claims.' \
    persistence.size=100Gi
