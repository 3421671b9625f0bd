# Sourced by deploy/image/try. It runs the script again in namespaces of its own, so that no container, network, mount
# or process outlasts it, and gives it a podman without images. That needs root.
. "$root/deploy/image/checks.sh"

if [ $$ != 1 ]; then
    [ "$(id -u)" = 0 ] || { echo "$0 needs root, to make namespaces" >&2; exit 1; }
    install_tools
    scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
    scratch=$scratch unshare --net --pid --fork --kill-child --mount-proc "$0" "$@"
    exit
fi

ip link set lo up
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /var/lib
unset "${!IOS_@}" {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
export CONTAINERS_CONF=$scratch/containers.conf CONTAINERS_STORAGE_CONF=$scratch/storage.conf
# Podman would schedule health checks with systemd.
export DISABLE_HC_SYSTEMD=true
cat >"$CONTAINERS_CONF" <<END
[containers]
# The defaults of podman are above the hard limits of some machines.
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=4096:4096"]
log_driver = "k8s-file"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
[network]
network_backend = "cni"
network_config_dir = "$scratch/networks"
END
cat >"$CONTAINERS_STORAGE_CONF" <<END
[storage]
driver = "vfs"
graphroot = "$scratch/store"
runroot = "/run/containers"
END

finish() {
    local code=$?
    if [ $code != 0 ]; then
        for name in $(podman ps --all --format '{{.Names}}'); do
            echo "-- $name"
            podman logs --tail 8 "$name" || true
        done >&2
        tail -v -n 8 "$scratch"/*.log >&2 || true
    fi
    # Removes the containers, because their control groups would outlast the namespaces.
    podman rm --all --force --time 0 >/dev/null || true
    if [ $code = 0 ]; then echo "ok in $SECONDS s"; else echo "FAILED"; fi
}
trap finish EXIT
