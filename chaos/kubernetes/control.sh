# shellcheck shell=bash
# Part of kubernetes.sh: the control plane, DNS and volumes. There is no default route, so every
# program is told its address.

# One certificate for all parts, as server and as client.
certificates() (
    cd "$RUN"
    key="-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30"
    # shellcheck disable=SC2086
    openssl req -x509 $key -subj /CN=authority -keyout ca.key -out ca.pem 2>/dev/null
    # shellcheck disable=SC2086
    openssl req -x509 $key -subj /O=system:masters/CN=admin -CA ca.pem -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext "subjectAltName=IP:$NET.1,IP:$SERVICES.1" \
        -keyout all.key -out all.pem 2>/dev/null
    openssl genrsa -out accounts.key 2048 2>/dev/null
    cat >kubeconfig <<END
apiVersion: v1
kind: Config
current-context: here
clusters: [{name: here, cluster: {server: "$API", certificate-authority: $RUN/ca.pem}}]
users: [{name: here, user: {client-certificate: $RUN/all.pem, client-key: $RUN/all.key}}]
contexts: [{name: here, context: {cluster: here, user: here}}]
END
)

control() {
    local store=http://127.0.0.1:26379 peer=http://127.0.0.1:26380
    box control
    inside control sh -ec "ip link add lan type bridge; ip link set lan address 02:00:00:00:00:01
        ip address add $NET.1/24 dev lan; ip link set lan up"
    start control etcd etcd --data-dir /var/lib/etcd --unsafe-no-fsync --log-level warn \
        --listen-client-urls $store --advertise-client-urls $store --listen-peer-urls $peer \
        --initial-advertise-peer-urls $peer --initial-cluster default=$peer
    start control apiserver kube-apiserver --etcd-servers $store --bind-address $NET.1 \
        --advertise-address $NET.1 --secure-port "${API##*:}" --authorization-mode RBAC \
        --service-cluster-ip-range $SERVICES.0/24 --client-ca-file "$RUN/ca.pem" \
        --tls-cert-file "$RUN/all.pem" --tls-private-key-file "$RUN/all.key" \
        --kubelet-client-certificate "$RUN/all.pem" --kubelet-client-key "$RUN/all.key" \
        --kubelet-preferred-address-types InternalIP --service-account-issuer "$API" \
        --service-account-key-file "$RUN/accounts.key" \
        --service-account-signing-key-file "$RUN/accounts.key"
    await 180 "the API server" kubectl get --raw /readyz
    start control controllers kube-controller-manager --kubeconfig "$RUN/kubeconfig" \
        --leader-elect=false --secure-port 0 --root-ca-file "$RUN/ca.pem" \
        --service-account-private-key-file "$RUN/accounts.key" --flex-volume-plugin-dir /run/flex
    start control scheduler kube-scheduler --kubeconfig "$RUN/kubeconfig" --leader-elect=false \
        --secure-port 0
    await 120 "the controllers" kubectl get serviceaccount default
    say "control plane"
}

# CoreDNS caches answers, including "no such name", for DNS_CACHE_SECS (0: no cache). It reads its
# Corefile again within 2 s. Names outside cluster.local get an error.
names() {
    local cache="cache $DNS_CACHE_SECS"
    ((DNS_CACHE_SECS > 0)) || cache=
    cat >"$RUN/Corefile" <<END
.:53 {
    bind $NET.1
    errors
    reload 2s 1s
    kubernetes cluster.local {
        kubeconfig $RUN/kubeconfig here
        ttl $DNS_CACHE_SECS
    }
    $cache
}
END
    start control dns coredns -conf "$RUN/Corefile"
}

# There is no provisioner. The default class has a stock of local volumes, which are folders.
volumes() {
    local n v
    cat <<END
---
{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner,
 volumeBindingMode: WaitForFirstConsumer,
 metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}
END
    for n in $(seq "$MACHINES"); do for v in $(seq "$VOLUMES"); do
        mkdir -p "$RUN/m$n/lib/volumes/$v"
        cat <<END
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: m$n-$v}, spec: {storageClassName: local,
 capacity: {storage: 20Gi}, accessModes: [ReadWriteOnce], local: {path: /var/lib/volumes/$v},
 nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [
   {key: kubernetes.io/hostname, operator: In, values: [m$n]}]}]}}}}
END
    done; done
}
