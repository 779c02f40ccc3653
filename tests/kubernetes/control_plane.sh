# shellcheck shell=bash
# A real API server, controller manager and CoreDNS.

install_control_plane() {
    with_cache_lock conda_install kubernetes-server 1.34.3
    with_cache_lock conda_install kubernetes-client 1.34.3
    with_cache_lock conda_install etcd 3.4.16
    with_cache_lock conda_install kubernetes-node 1.34.3
    with_cache_lock conda_install coredns 1.8.4
}

# start_control_plane FURTHER_CONTROLLERS
start_control_plane() {
    local dir=$WORK/control-plane token
    export KUBECONFIG=$dir/config KUBECACHEDIR=$dir/cache
    mkdir "$dir"
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >"$dir/tokens"
    openssl genrsa -out "$dir/key" 2048
    etcd --data-dir "$dir/etcd" &>"$dir/etcd.log" &
    kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 10.0.0.1 --advertise-address 10.0.0.1 \
        --endpoint-reconciler-type none --service-cluster-ip-range 10.96.0.0/24 --cert-dir "$dir" --token-auth-file "$dir/tokens" \
        --service-account-issuer test --service-account-{key,signing-key}-file="$dir/key" &>"$dir/api-server.log" &
    {
        kubectl config set-cluster test --server https://10.0.0.1:6443 --certificate-authority "$dir/apiserver.crt"
        kubectl config set-credentials test --token "$token"
        kubectl config set-context test --cluster test --user test
        kubectl config use-context test
    } >/dev/null
    timeout 180 sh -c 'until kubectl get --raw /readyz; do sleep 1; done' &>/dev/null || fail "the API server is not ready"
    kube-controller-manager --kubeconfig "$KUBECONFIG" --secure-port 0 --leader-elect=false \
        --controllers "statefulset,serviceaccount,endpointslice,$1" &>"$dir/controllers.log" &
    start_dns "$dir"
}

# start_dns DIR: it caches as in a cluster that kubeadm has set up.
start_dns() {
    cat >"$1/Corefile" <<TEXT
cluster.local {
    kubernetes {
        kubeconfig $KUBECONFIG test
        ttl 30
    }
    cache 30
}
. {
    template ANY ANY {
        rcode NXDOMAIN
    }
}
TEXT
    coredns -conf "$1/Corefile" &>"$1/dns.log" &
}

# use_namespace NAME: creates it with Pod Security "restricted".
use_namespace() {
    kubectl create namespace "$1"
    kubectl label namespace "$1" pod-security.kubernetes.io/{enforce,warn}=restricted
    kubectl config set-context test --namespace "$1"
}

# define_operator_kind KIND: a resource of the Prometheus Operator, without its schema.
define_operator_kind() {
    kubectl create -f - <<YAML
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ${1,,}s.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  names: {kind: $1, plural: ${1,,}s}
  scope: Namespaced
  versions:
    - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
YAML
}
