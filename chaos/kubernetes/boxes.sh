# shellcheck shell=bash
# Part of kubernetes.sh. A box stands for a machine: namespaces of processes, mounts, cgroups and
# network. No box has a route out.

# A kubelet creates /kubepods at the root of the cgroups. Each box has its own root, below the
# caller's groups, so that kubelets do not share it and the caller's limits apply to all pods.
groups_of() {
    local controller path
    while IFS=: read -r _ controller path; do
        controller=${controller#name=}
        echo "/sys/fs/cgroup/${controller:-unified}${path%/}/$GROUP-$1"
    done </proc/self/cgroup
}

join() {
    local group
    while read -r group; do echo "$BASHPID" >"$group/cgroup.procs"; done <"$RUN/$1/groups"
}

box() {
    local name=$1 group
    mkdir -p "$RUN/$name"/{lib,log}
    rm -f "$RUN/$name/ready"
    groups_of "$name" >"$RUN/$name/groups"
    while read -r group; do
        mkdir -p "$group"
        case $group in
            # A new cpuset group accepts no process until these are set.
            */cpuset/*) cat "$group/../cpuset.cpus" >"$group/cpuset.cpus"
                        cat "$group/../cpuset.mems" >"$group/cpuset.mems" ;;
            */cpu/*) echo 2048 >"$group/cpu.shares" ;;     # as two processes, not as one
        esac
    done <"$RUN/$name/groups"
    (join "$name"; exec setsid unshare --net --mount --uts --ipc --cgroup --pid --kill-child \
        --mount-proc "$SELF" furnish "$name" "$RUN/$name") >"$RUN/logs/$name.log" 2>&1 </dev/null &
    local outer=$!
    await 30 "the box $name" test -e "$RUN/$name/ready"
    pgrep -P "$outer" >"$RUN/$name/pid"
    readlink "/proc/$(cat "$RUN/$name/pid")/ns/pid" >"$RUN/$name/namespace"
}

# Process 1 of a box. Kubelet, containerd and CNI have fixed paths in /run, /var/lib and /var/log,
# so each box has its own. Files for commands in a box must be somewhere else.
furnish() {
    local name=$1 home=$2 controller setting
    hostname "$name"
    mount -t tmpfs tmpfs /run
    mount --bind "$home/lib" /var/lib
    mount --bind "$home/log" /var/log
    mount -t sysfs -o ro sysfs /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    echo "nameserver $NET.1" >"$home/resolv.conf"
    mount --bind "$home/resolv.conf" /etc/resolv.conf
    ip link set lo up
    echo 1 >/proc/sys/net/ipv4/ip_forward
    while IFS=: read -r _ controller _; do
        local place=/sys/fs/cgroup/${controller#name=}
        case $controller in
            "") mkdir "${place}unified"; mount -t cgroup2 cgroup2 "${place}unified" ;;
            name=*) mkdir "$place"; mount -t cgroup -o "none,$controller" cgroup "$place" ;;
            *) mkdir "$place"; mount -t cgroup -o "$controller" cgroup "$place" ;;
        esac
    done </proc/self/cgroup
    # A kubelet would change settings of the whole kernel. Only those of the box's network can be
    # written, and plain files show the kubelet the values that it expects.
    mount --bind /proc/sys /proc/sys
    mount --bind /proc/sys/net /proc/sys/net
    mount -o remount,bind,ro /proc/sys
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        echo "${setting#*=}" >"/run/${setting//\//.}"
        mount --bind "/run/${setting//\//.}" "/proc/sys/${setting%=*}"
    done
    mount --bind /dev/null /dev/kmsg    # so the kubelet reports no OOM events
    mount --make-rshared /              # the kubelet needs shared mounts
    touch "$home/ready"
    while :; do sleep 3600 & wait; done
}

alive() {
    [ -s "$RUN/$1/pid" ] &&
        [ "$(readlink "/proc/$(cat "$RUN/$1/pid")/ns/pid")" = "$(cat "$RUN/$1/namespace")" ]
}

# inside BOX COMMAND... The folder is set by `env -C`, because --wdns is broken in nsenter 2.38.
inside() (
    local name=$1
    shift
    alive "$name" || { echo "$name does not run." >&2; exit 1; }
    join "$name"
    exec nsenter --target "$(cat "$RUN/$name/pid")" --net --mount --uts --ipc --cgroup --pid \
        env -i -C "$PWD" PATH="$WAY" HOME="$RUN/$name" KUBECONFIG="$RUN/kubeconfig" "$@"
)

# start BOX LOG COMMAND...
start() {
    inside "$1" setsid -f "${@:3}" >>"$RUN/logs/$1-$2.log" 2>&1 </dev/null
}

# Killing process 1 ends a box with its mounts and its network. The cable is pulled first. Otherwise
# the kernel closes all connections, and peers notice ten times sooner than after a loss of power.
off() {
    local group
    [[ $1 != m* ]] || ! alive control || inside control ip link delete "$1" 2>/dev/null || true
    ! alive "$1" || kill -KILL "$(cat "$RUN/$1/pid")"
    [ -e "$RUN/$1/groups" ] || return 0
    while read -r group; do
        # A box whose start was interrupted has no pid file yet.
        [ -s "$RUN/$1/pid" ] || xargs -r -a "$group/cgroup.procs" kill -KILL 2>/dev/null || true
        [ ! -d "$group" ] || await 60 "the end of $1" find "$group" -depth -type d -delete
    done <"$RUN/$1/groups"
    rm -f "$RUN/$1/pid" "$RUN/$1/groups"
}
