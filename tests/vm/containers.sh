# shellcheck shell=bash
# Runs the image under Docker and under a kubelet. Emulation is slow, so a request may be repeated.

# save_image IMAGE FILE NAME_IN_GUEST
save_image() {
    rm -f "$WORK/$2"
    buildah push --quiet "$1" "docker-archive:$WORK/$2:docker.io/library/$3"
}

test_compose() {
    say "Running compose.yml under Docker"
    save_image "$NAME" image.tar "$NAME:latest"
    share_files compose "$WORK/image.tar" "$ROOT"/{deploy/container,tests/vm/guest/containerd} \
        "$(command -v docker-compose)" "$(command -v "$NAME")"
    boot_guest
    await_guest grep 'Compose has delivered' "$WORK/guest.log"
    cut_power
}

create_volumes() {
    local index
    for index in 0 1; do
        kubectl create -f - <<YAML
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$index}
spec:
  capacity: {storage: 20Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /volumes/$index}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
YAML
    done
}

boot_node() {
    local sandbox
    sandbox=$(buildah from --pull-never "$NAME")
    buildah config --entrypoint '["sleep", "1000000"]' --cmd '' "$sandbox"
    buildah commit --quiet "$sandbox" sandbox
    save_image sandbox sandbox.tar sandbox:test
    save_image "$NAME" image.tar "$NAME:test"
    kubectl config view --flatten >"$WORK/kubeconfig"
    share_files node "$WORK"/{image.tar,sandbox.tar,kubeconfig} "$ROOT/tests/vm/guest/containerd" "$(command -v kubelet)"
    boot_guest
    ip route add 10.1.0.0/24 via "$GUEST_ADDRESS"
}

is_delivered() {
    "$NAME" find --admin "$1:9878" --token-file "$WORK/tokens" --topic Orders from-pod | grep '^from-pod in Orders: delivered'
}

test_kubelet() {
    say "Running the chart under a kubelet"
    start_control_plane persistentvolume-binder,nodelifecycle
    kube-scheduler --kubeconfig "$KUBECONFIG" --secure-port 0 --leader-elect=false &>"$WORK/scheduler.log" &
    boot_node
    create_volumes
    use_namespace shop
    helm install timer-proxy "$ROOT/deploy/helm" --set namesrv=10.0.0.1:9876,image.tag=test >/dev/null
    await_guest kubectl wait statefulset timer-proxy '--for=jsonpath={.status.readyReplicas}=2'
    kubectl get pods
    printf '%s\n' 'nameserver 10.0.0.1' 'search cluster.local' >"$WORK/resolv.conf"
    mount --bind "$WORK/resolv.conf" /etc/resolv.conf
    kubectl get secret timer-proxy-tokens -o 'jsonpath={.data.tokens}' | base64 -d >"$WORK/tokens"
    await_guest "$NAME" send --namesrv timer-proxy-0.timer-proxy.shop.svc:9877 --topic Orders --delay 5s --keys from-pod
    await_guest is_delivered timer-proxy-1.timer-proxy.shop.svc
    cut_power
}
