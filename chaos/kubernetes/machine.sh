# shellcheck shell=bash
# Part of kubernetes.sh: a machine with containerd, kubelet and kube-proxy.
#
# Root may lack CAP_SYS_RESOURCE, so nothing asks for a lower OOM score or for more open files.
# When memory runs out, processes are therefore not killed in the order of a real cluster.

# The first process of every pod. There is no registry to pull it from.
pause_image() {
    local work=$RUN/pause
    mkdir -p "$work"
    echo 'int pause(void); int main(void) { for (;;) pause(); }' |
        gcc -static -Os -s -x c -o "$work/pause" -
    tar -C "$work" -cf "$work/layer.tar" pause
    printf '{"architecture":"%s","os":"linux","config":{"Entrypoint":["/pause"],"User":"65535"},
        "rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' "$(dpkg --print-architecture)" \
        "$(sha256sum <"$work/layer.tar" | cut -d ' ' -f 1)" >"$work/config.json"
    echo '[{"Config":"config.json","RepoTags":["localhost/pause:1"],"Layers":["layer.tar"]}]' \
        >"$work/manifest.json"
    tar -C "$work" -cf "$RUN/pause.tar" manifest.json config.json layer.tar
}

on() {
    local name=$1 n=${1#m} home=$RUN/$1 other
    local address=$NET.$((10 + n))
    box "$name"
    nsenter --target "$(cat "$RUN/control/pid")" --net sh -ec "
        ip link add $name type veth peer name eth0 netns $(cat "$home/pid")
        ip link set $name master lan up; ip route replace $PODS.$n.0/24 via $address"
    # Without a route to the Services' range, packets never reach the rules of kube-proxy.
    inside "$name" sh -ec "ip link set eth0 address 02:00:00:00:01:$(printf %02x "$n") up
        ip address add $address/24 dev eth0; ip route add $SERVICES.0/24 dev eth0"
    for other in $(seq 9); do
        [ "$other" = "$n" ] || inside "$name" ip route add "$PODS.$other.0/24" via "$NET.$((10 + other))"
    done
    # `ptp` needs no bridge, and therefore no br_netfilter.
    mkdir -p "$home/cni"
    cat >"$home/cni/pods.conflist" <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": {"type": "host-local",
 "subnet": "$PODS.$n.0/24", "routes": [{"dst": "$NET.0/24"}, {"dst": "$PODS.0.0/16"},
 {"dst": "$SERVICES.0/24"}]}}]}
END
    cat >"$home/containerd.toml" <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$home/cni"}
END
    cat >"$home/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
address: $address
authentication: {x509: {clientCAFile: $RUN/ca.pem}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
clusterDNS: [$NET.1]
clusterDomain: cluster.local
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
protectKernelDefaults: true
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
volumePluginDir: /run/flex
# Images cannot be pulled again, so they stay on a disk that is almost full. So do pods.
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: 100Mi}
END
    start "$name" containerd containerd --config "$home/containerd.toml"
    await 60 "containerd of $name" inside "$name" ctr version
    [ -e "$RUN/pause.tar" ] || pause_image
    inside "$name" ctr --namespace k8s.io images import "$RUN/pause.tar" >/dev/null
    start "$name" kubelet kubelet --config "$home/kubelet.yaml" --kubeconfig "$RUN/kubeconfig" \
        --hostname-override "$name" --node-ip "$address" \
        --node-labels "topology.kubernetes.io/zone=zone$n"
    # With other values for --conntrack-*, kube-proxy would resize the host's table.
    start "$name" proxy kube-proxy --kubeconfig "$RUN/kubeconfig" --hostname-override "$name" \
        --bind-address "$address" --cluster-cidr $PODS.0.0/16 --oom-score-adj 0 \
        --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 \
        --conntrack-tcp-timeout-close-wait 0
}
