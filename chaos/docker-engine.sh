#!/usr/bin/env bash
# Makes a Docker engine and the base image of our Dockerfile available on a bare Debian machine that
# has no engine, or reaches no image registry.
#
#   docker-engine.sh                 starts the engine, as root; a second run does nothing
#   docker-engine.sh python VERSION  the same, with the base image of another Python, such as 3.11
#   docker-engine.sh run COMMAND...  runs a command where it reaches containers and published ports
#   docker-engine.sh stop            stops the engine and its containers
#
# The engine has its own network namespace, so its firewall rules, bridges and forwarding do not
# affect the machine. `docker` works everywhere, but only commands under `run` reach containers.
# With an engine that this script did not start, `run` just runs the command.
# Everything is kept in STATE, including the engine's process id.
set -euo pipefail

PYTHON_VERSION=$(cat "$(dirname "$0")/../.python-version")
STATE=${STATE:-/var/tmp/docker-engine}
START_SECS=60
engine=$(cat "$STATE/dockerd.pid" 2>/dev/null || true)

ours_runs() { [ -n "$engine" ] && grep -qsF -- "$STATE/data" "/proc/$engine/cmdline"; }

install_packages() {
    apt-get update -q
    DEBIAN_FRONTEND=noninteractive apt-get install -y -q -o DPkg::Lock::Timeout=600 "$@"
}

case ${1:-} in
    "") ;;
    python) PYTHON_VERSION=${2:?needs a version of Python} ;;
    run)
        if ours_runs && [ "$(id -u)" = 0 ]; then exec nsenter --target "$engine" --net "${@:2}"; fi
        exec "${@:2}" ;;
    stop)
        if ours_runs; then kill "$engine"; fi
        while ours_runs; do sleep 0.2; done
        exit ;;
    *) sed -n '5,8s/^# *//p' "$0" >&2; exit 2 ;;
esac
BASE_IMAGE=${BASE_IMAGE:-python:$PYTHON_VERSION-slim-bookworm}
mkdir -p "$STATE"

# 1. The engine; docker-compose, where `docker compose` is not part of it.
if ! docker info >/dev/null 2>&1; then
    if ! command -v dockerd >/dev/null; then
        # Debian's package would start an engine in the machine's own network, now and at boot.
        policy=/usr/sbin/policy-rc.d
        if [ ! -e $policy ]; then
            trap 'rm -f $policy' EXIT
            printf '#!/bin/sh\nexit 101\n' >$policy && chmod +x $policy
        fi
        install_packages docker.io containerd runc iptables iproute2 docker-compose slirp4netns
        [ ! -d /run/systemd/system ] || systemctl disable docker.service docker.socket
    fi
    command -v slirp4netns >/dev/null || install_packages slirp4netns
    # 10.0.2.3 is slirp4netns's name server, which asks those of the machine.
    setsid unshare --net sh -c 'ip link set lo up && exec "$@"' - \
        dockerd --data-root "$STATE/data" --dns 10.0.2.3 >"$STATE/dockerd.log" 2>&1 </dev/null &
    engine=$!
    echo "$engine" >"$STATE/dockerd.pid"
    for _ in $(seq "$START_SECS"); do docker info >/dev/null 2>&1 && break; sleep 1; done
    docker info >/dev/null || { tail -n 20 "$STATE/dockerd.log"; exit 1; }
    # Builds need apt and pip. slirp4netns makes their connections as an ordinary process of the
    # machine, and ends with the engine.
    setsid sh -c 'tail --pid "$1" -f /dev/null | slirp4netns --configure --mtu 65520 \
        --disable-host-loopback --exit-fd 3 "$1" uplink 3<&0' - "$engine" \
        >"$STATE/slirp4netns.log" 2>&1 </dev/null &
    routed() { grep -q uplink "/proc/$engine/net/route"; }
    for _ in $(seq "$START_SECS"); do routed && break; sleep 0.2; done
    routed || { cat "$STATE/slirp4netns.log"; exit 1; }
fi

# 2. The base image, from a registry if there is one in reach; else Debian 12 with the Python
#    of conda-forge, under the same name.
if ! docker image inspect "$BASE_IMAGE" >/dev/null 2>&1 && ! docker pull -q "$BASE_IMAGE" 2>/dev/null; then
    command -v debootstrap >/dev/null || install_packages debootstrap
    archive=$STATE/rootfs-$PYTHON_VERSION.tar
    if [ ! -e "$archive" ]; then
        command -v micromamba >/dev/null ||
            { echo "$BASE_IMAGE could not be pulled. Building a substitute needs micromamba." >&2; exit 1; }
        rm -rf "$STATE/rootfs"
        debootstrap --variant=minbase \
            --include=ca-certificates,iproute2,iptables,procps \
            bookworm "$STATE/rootfs" >"$STATE/debootstrap.log" 2>&1 ||
            { tail -n 20 "$STATE/debootstrap.log"; exit 1; }
        # Package indexes near this machine may be signed by an authority that only it knows.
        cp /etc/ssl/certs/ca-certificates.crt "$STATE/rootfs/etc/ssl/certs/ca-certificates.crt"
        micromamba create --yes --quiet --prefix "$STATE/rootfs/opt/python" --relocate-prefix /opt/python \
            --override-channels --channel conda-forge "python=$PYTHON_VERSION" pip
        ln -s /opt/python/bin/{python,python3,pip} "$STATE/rootfs/usr/local/bin"
        tar -C "$STATE/rootfs" -cf "$archive" .
        rm -rf "$STATE/rootfs"
    fi
    docker import \
        --change 'ENV PIP_CERT=/etc/ssl/certs/ca-certificates.crt PIP_DEFAULT_TIMEOUT=180' \
        --change 'CMD ["python3"]' "$archive" "$BASE_IMAGE"
fi
docker image inspect --format 'engine ready, base image {{index .RepoTags 0}}' "$BASE_IMAGE"
