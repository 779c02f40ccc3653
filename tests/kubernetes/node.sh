# shellcheck shell=bash
# A substitute for the kubelet. Each pod gets the image's files as a read-only root, a new
# address, and the user, arguments, variables, volumes and probes of its specification.
# Only the first container runs, which may be a sidecar.
# shellcheck disable=SC2016 # jq expands these variables

LAST_ADDRESS=9

start_node() {
    local container
    mkdir "$WORK"/{pods,volumes}
    container=$(buildah from --pull-never "$NAME")
    IMAGE_ROOT=$(buildah mount "$container")
    say "The image has $(du -sm "$IMAGE_ROOT" | cut -f 1) MiB"
    mount -t tmpfs tmpfs /run
}

# spec POD FILTER
spec() {
    jq -r --slurpfile image "$WORK/pods/$1/image.json" \
        '(.spec.initContainers + .spec.containers)[0] as $container | $image[0].OCIv1.config as $image | '"$2" "$WORK/pods/$1/pod.json"
}

# exec_in_pod POD COMMAND...: replaces the shell.
exec_in_pod() {
    local dir=$WORK/pods/$1
    local -a variables
    mapfile -t variables <"$dir/variables"
    exec nsenter "--net=/run/netns/$1" setpriv --no-new-privs env -i "${variables[@]}" "$(command -v unshare)" "--root=$dir/root" \
        "--wd=$(spec "$1" '$image.WorkingDir')" "--setuid=$(spec "$1" '$container.securityContext.runAsUser // .spec.securityContext.runAsUser')" \
        "--setgid=$(spec "$1" '.spec.securityContext | .runAsGroup // .fsGroup')" -- "${@:2}"
}

in_pod() (
    exec_in_pod "$@"
)

# prepare_volume POD VOLUME: prints its directory.
prepare_volume() {
    local volume claim secret dir key data
    volume=$(spec "$1" ".spec.volumes[] | select(.name == \"$2\")")
    dir=$WORK/pods/$1/volumes/$2
    if claim=$(jq -er .persistentVolumeClaim.claimName <<<"$volume"); then
        dir=$WORK/volumes/$(kubectl get pvc "$claim" -o 'jsonpath={.metadata.uid}')
    fi
    install -d -m 2770 -g "$(spec "$1" .spec.securityContext.fsGroup)" "$dir"
    if secret=$(jq -er .secret.secretName <<<"$volume"); then
        kubectl get secret "$secret" -o json | jq -r '.data | to_entries[] | "\(.key) \(.value)"' | while read -r key data; do
            base64 -d <<<"$data" >"$dir/$key"
            chmod "$(printf %o "$(jq .secret.defaultMode <<<"$volume")")" "$dir/$key"
        done
    fi
    echo "$dir"
}

mount_pod() {
    local root=$WORK/pods/$1/root volume path source
    cp -al "$IMAGE_ROOT" "$root"
    mkdir -p "$root"/{proc,dev,etc}
    spec "$1" '"nameserver 10.0.0.1", "search \(.metadata.namespace).svc.cluster.local svc.cluster.local cluster.local",
        "options ndots:5"' >"$root/etc/resolv.conf"
    mount --bind "$root" "$root"
    mount -t proc proc "$root/proc"
    mount --bind -o ro /dev "$root/dev"
    while read -r volume path; do
        source=$(prepare_volume "$1" "$volume")
        mount --bind --mkdir "$source" "$root$path"
    done < <(spec "$1" '$container.volumeMounts[] | "\(.name) \(.mountPath)"')
    mount -o remount,bind,ro "$root"
}

connect_pod() {
    local address=10.0.0.$((++LAST_ADDRESS))
    ip netns add "$1"
    ip link add "pod$LAST_ADDRESS" up master lan type veth peer name eth0 netns "$1"
    printf '%s\n' 'link set lo up' "address add $address/24 dev eth0" 'link set eth0 up' | ip -n "$1" -batch -
    echo "$address" >"$WORK/pods/$1/address"
    ip -n "$1" route add default via "$GATEWAY_ADDRESS"
    kubectl patch pod "$1" --subresource status -p "status: {podIP: $address, podIPs: [{ip: $address}]}" >/dev/null
}

start_pod() {
    local dir=$WORK/pods/$1
    local -a command
    mkdir "$dir"
    kubectl get pod "$1" -o json | jq --arg address "$NODE_ADDRESS" '.status.hostIP = $address' >"$dir/pod.json"
    buildah inspect --type image "$(jq -r '(.spec.initContainers + .spec.containers)[0].image' "$dir/pod.json")" >"$dir/image.json"
    # Only a pod on a node is deleted gracefully.
    spec "$1" '{apiVersion: "v1", kind: "Binding", metadata: {name: .metadata.name}, target: {name: "node"}}' | kubectl create -f - >/dev/null
    spec "$1" '$image.Env[], (. as $pod | reduce $container.env[] as $it ({}; . as $known | .[$it.name] =
        if $it.valueFrom then $pod | getpath($it.valueFrom.fieldRef.fieldPath / "\u0027" | (.[0] | rtrimstr("[")) / "." + .[1:2])
        else $it.value | gsub("\\$\\((?<name>\\w+)\\)"; $known[.name]) end) | to_entries[] | "\(.key)=\(.value)")' >"$dir/variables"
    mount_pod "$1"
    connect_pod "$1"
    mapfile -t command < <(spec "$1" '$image.Entrypoint[], $container.args[]')
    exec_in_pod "$1" "${command[@]}" &>>"$WORK/$1.log" </dev/null &
    echo $! >"$dir/pid"
    say "Started $1 at $(<"$dir/address"), after $SECONDS s"
}

# remove_pod POD: kills it, if it still runs.
remove_pod() {
    stop_process "$(<"$WORK/pods/$1/pid")" KILL
    umount --recursive --lazy "$WORK/pods/$1/root"
    ip netns delete "$1"
    rm -r --one-file-system "$WORK/pods/$1"
    kubectl delete pod "$1" --force --grace-period 0 --wait=false &>/dev/null
}

terminate_pod() {
    local dir=$WORK/pods/$1 pid
    pid=$(<"$dir/pid")
    if [[ ! -e $dir/deadline ]]; then
        echo $((SECONDS + $(spec "$1" .spec.terminationGracePeriodSeconds))) >"$dir/deadline"
        kill -TERM "$pid"
    elif is_running "$pid"; then
        ((SECONDS < $(<"$dir/deadline"))) || fail "$1 has not stopped within its grace period"
    else
        wait "$pid" || fail "$1 has stopped with an error"
        remove_pod "$1"
    fi
}

# probe POD readinessProbe|livenessProbe. The startup probe replaces a missing one. Like a kubelet, it verifies no certificate.
probe() {
    local scheme port path seconds
    read -r scheme port path seconds < <(spec "$1" "(\$container | .$2 // .startupProbe)"' | .httpGet as $get |
        [$get.scheme, ($container.ports[] | select(.name == $get.port).containerPort), $get.path, .timeoutSeconds] | @tsv')
    curl -fsk --noproxy '*' -m "$seconds" -o /dev/null "$scheme://$(<"$WORK/pods/$1/address"):$port$path"
}

# probe_pod POD REPORTED_READINESS
probe_pod() {
    local ready=False
    is_running "$(<"$WORK/pods/$1/pid")" || fail "$1 has exited: $(tail -n 3 "$WORK/$1.log")"
    if probe "$1" readinessProbe; then
        ready=True
        probe "$1" livenessProbe || fail "$1 is ready, but not live"
    fi
    [[ $ready == "$2" ]] || kubectl patch pod "$1" --subresource status \
        -p "status: {phase: Running, conditions: [{type: Ready, status: '$ready'}]}" >/dev/null
}

# One pass over the pods of the current namespace. Sets READY_PODS.
sync_pods() {
    local pod deleted ready
    READY_PODS=()
    while read -r -u 3 pod deleted ready; do
        if [[ $deleted != null ]]; then
            terminate_pod "$pod"
        elif [[ -d $WORK/pods/$pod ]]; then
            probe_pod "$pod" "$ready"
            [[ $ready != True ]] || READY_PODS+=("$pod")
        else
            start_pod "$pod"
        fi
    done 3< <(kubectl get pods -o json | jq -r '.items[] |
        "\(.metadata.name) \(.metadata.deletionTimestamp) \([.status.conditions[]? | select(.type == "Ready").status][0])"')
}
