#!/usr/bin/env bash
# A real Kubernetes on one Debian machine, from packages, in namespaces that have no route out.
#
#   kubernetes.sh check              says why this machine cannot run it, and then exits with 1
#   kubernetes.sh fetch              installs the programs (conda-forge, Debian), if they are missing
#   kubernetes.sh up                 starts the control plane and MACHINES machines
#   kubernetes.sh alive BOX          exits with 0 if `control`, `m1`, `m2` ... runs
#   kubernetes.sh in BOX COMMAND...  runs a command there; kubectl and helm work in `control`
#   kubernetes.sh kubectl ...        short for `in control kubectl ...`
#   kubernetes.sh off BOX            cuts a machine's power
#   kubernetes.sh on BOX             switches it on again
#   kubernetes.sh down               ends everything, and keeps the programs
#
# README.md says what is real, and what is missing.
set -euo pipefail

STATE=${KUBERNETES_STATE:-/var/tmp/kubernetes}  # not below /run, /var/lib or /var/log
VERSION=${KUBERNETES_VERSION:-}                 # such as 1.34; the default is the newest
MACHINES=${MACHINES:-3}
DNS_CACHE_SECS=${DNS_CACHE_SECS:-30}
VOLUMES=${VOLUMES:-20}                          # on each machine

SELF=$(realpath "$0")
TOOLS=$STATE/tools$VERSION EXTRAS=$STATE/extras RUN=$STATE/run
NET=10.200.0 PODS=10.201 SERVICES=10.202.0      # these exist only in the boxes
API=https://$NET.1:26443
GROUP=kubernetes-$(printf %s "$STATE" | cksum | cut -d ' ' -f 1)
WAY=$TOOLS/bin:$EXTRAS/bin:/usr/sbin:/usr/bin:/sbin:/bin

# shellcheck source=/dev/null
for part in boxes control machine; do source "${SELF%/*}/$part.sh"; done

say() { printf '%4d s  %s\n' "$SECONDS" "$*" >&2; }
fail() { echo "$*" >&2; exit 1; }
kubectl() { inside control kubectl "$@"; }

# await SECS WHAT COMMAND...
await() {
    local end=$((SECONDS + $1)) what=$2
    shift 2
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < end)) || fail "Timed out waiting for $what. The logs are in $RUN/logs."
        sleep 0.5
    done
}

check() {
    local no="This machine cannot run Kubernetes:"
    [ "$(id -u)" = 0 ] || fail "$no it needs root."
    command -v apt-get >/dev/null || fail "$no it needs Debian's packages (apt-get)."
    [ -d /sys/fs/cgroup/memory ] || fail "$no it needs cgroups of version 1."
    unshare --net --mount --pid --fork true 2>/dev/null || fail "$no namespaces are not permitted."
    command -v micromamba >/dev/null || [[ -x $TOOLS/bin/kubelet && -x $EXTRAS/bin/helm ]] ||
        fail "$no it needs micromamba, to install programs from conda-forge."
}

# conda-forge's etcd and CoreDNS are old, but they work. It has no Kubernetes 1.26 to 1.28.
fetch() {
    local pin=${VERSION:+=$VERSION} wanted=(containerd runc containernetworking-plugins iptables
        nftables iproute2 openssl gcc libc6-dev procps curl)
    check
    mkdir -p "$STATE"
    [ -x "$TOOLS/bin/kubelet" ] || micromamba create -q -y -p "$TOOLS" -c conda-forge \
        "kubernetes-server$pin" "kubernetes-node$pin" "kubernetes-client$pin" etcd coredns >&2
    [ -x "$EXTRAS/bin/actionlint" ] ||
        micromamba create -q -y -p "$EXTRAS" -c conda-forge kubernetes-helm seaweedfs grpcurl actionlint >&2
    if ! dpkg -s "${wanted[@]}" >/dev/null 2>&1; then
        apt-get update -q >&2
        DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends \
            -o DPkg::Lock::Timeout=600 "${wanted[@]}" >&2
    fi
    say "programs: $("$TOOLS/bin/kubelet" --version), $(containerd --version | cut -d ' ' -f 1,3)"
}

up() {
    local n
    ! alive control || fail "Kubernetes is already running."
    fetch
    down
    mkdir -p "$RUN/logs"
    certificates
    control
    names
    volumes | kubectl create -f - >/dev/null
    for n in $(seq "$MACHINES"); do on "m$n"; done
    for n in $(seq "$MACHINES"); do
        await 180 "the machine m$n" kubectl wait --for condition=Ready "node/m$n" --timeout 5s
    done
    say "machines: $MACHINES"
}

down() {
    local file
    for file in "$RUN"/*/groups; do
        [ ! -e "$file" ] || off "$(basename "$(dirname "$file")")"
    done
    rm -rf --one-file-system "$RUN"
}

case ${1:-} in
    check | fetch | up | alive | kubectl | on | off | down | furnish) "$@" ;;
    in) inside "${@:2}" ;;
    *) sed -n '2,12s/^# \?//p' "$SELF"; exit 2 ;;
esac
