# Sourced by the scripts `try` of kubernetes, helm and sweep. It runs the script again in namespaces and cgroups of its
# own, so that no process and no changed setting outlasts it. There, `start_node` makes a real node of
# Kubernetes by `kubeadm init`, with Ios in the place of etcd. It needs root, and no registry.
. "$root/deploy/image/checks.sh"
cgroups=/sys/fs/cgroup
if [ -e $cgroups/cgroup.controllers ]; then
    hierarchy=v2 controllers=(cpu cpuset io memory pids)
else
    hierarchy=v1 controllers=(cpu cpuacct cpuset memory devices freezer blkio pids name=systemd)
fi

make_cgroups_v1() {
    for controller in "${controllers[@]}"; do
        parent=$cgroups/${controller#name=}$(grep "[:,]${controller}[:,]" /proc/self/cgroup | cut -d : -f 3)
        groups+=("$parent/ios-node-$$")
        mkdir -p "${groups[-1]}"
        case $controller in
            cpuset) for file in cpuset.{cpus,mems}; do cat "$parent/$file" >"${groups[-1]}/$file"; done ;;
            memory) echo 4G >"${groups[-1]}/memory.limit_in_bytes" ;;
        esac
    done
}

# A cgroup with processes cannot give controllers to its children, unless it is the machine's root, which has no type.
# So the node's cgroup lies at the top, and its own processes move on into a leaf.
make_cgroups_v2() {
    if [ -e $cgroups/cgroup.type ] && grep -q . $cgroups/cgroup.procs; then
        fail "the top cgroup of this container has processes. Move them first:
    mkdir -p $cgroups/init; xargs -n 1 <$cgroups/cgroup.procs >$cgroups/init/cgroup.procs"
    fi
    for controller in "${controllers[@]}"; do
        if grep -qw "$controller" $cgroups/cgroup.subtree_control; then continue; fi
        echo "+$controller" >$cgroups/cgroup.subtree_control || fail "$0 needs the cgroup controller $controller"
        enabled+=("$controller")
    done
    groups=("$cgroups/ios-node-$$")
    mkdir -p "${groups[0]}/init"
    echo 4G >"${groups[0]}/memory.max"
    enter_leaf=(sh -ec 'echo $$ >"$0"; exec "$@"' "${groups[0]}/init/cgroup.procs")
}

mount_cgroups_v1() {
    mount -t tmpfs tmpfs $cgroups
    for controller in "${controllers[@]}"; do
        local options
        options=$(grep "[:,]${controller}[:,]" /proc/self/cgroup | cut -d : -f 2)
        mount --mkdir -t cgroup -o "${options/name=/none,name=}" cgroup "$cgroups/${controller#name=}"
    done
}

mount_cgroups_v2() {
    mount -t cgroup2 cgroup2 $cgroups
    echo "${controllers[@]/#/+}" >$cgroups/cgroup.subtree_control
}

if [ $$ != 1 ]; then
    [ "$(id -u)" = 0 ] || fail "$0 needs root, to make namespaces"
    "$root/deploy/tools" kubernetes
    scratch=$(mktemp -d) groups=() enabled=() enter_leaf=()
    clean_up() {
        for job in $(jobs -pr); do kill -KILL "$job"; done
        for group in "${groups[@]}"; do [ ! -d "$group" ] || eventually find "$group" -type d -delete; done
        # The kernel rejects this while another node uses the controller.
        for controller in "${enabled[@]}"; do echo "-$controller" >$cgroups/cgroup.subtree_control || true; done
        rm -rf "$scratch"
    }
    trap clean_up EXIT
    "make_cgroups_$hierarchy"
    (
        for group in "${groups[@]}"; do echo $BASHPID >"$group/cgroup.procs"; done
        scratch=$scratch exec unshare --cgroup "${enter_leaf[@]}" \
            unshare --net --pid --uts --ipc --fork --kill-child --mount-proc "$0" "$@"
    ) &
    wait $!
    exit
fi

cd "$scratch" || exit
unset "${!IOS_@}" "${!ETCD@}" {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
for tool in kubernetes kubectl coredns containerd/usr; do PATH=$root/target/$tool/bin:$PATH; done
export PATH=$scratch/bin:$PATH HOME=$scratch KUBECONFIG=/etc/kubernetes/admin.conf
host=192.0.2.1

finish() {
    if [ $? = 0 ]; then echo "ok in $SECONDS s" && return; fi
    tail -v -n 12 ./*.log log/pods/*/*/*.log | cut -c -400 >&2 || true
    echo FAILED
}
trap finish EXIT

# Usage: start_node IMAGE_ARCHIVE    Afterwards, `ios`, `etcd` and `etcdctl` in PATH are those of the image.
start_node() {
    hide_machine
    make_network
    start_containerd
    # The only line about etcd is the name of its image.
    cat >kubeadm.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
etcd: { local: { imageRepository: registry.test/ios } }
kubernetesVersion: $(kubeadm version -o short | grep -o '^v[0-9.]*')
controlPlaneEndpoint: $host
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: { advertiseAddress: $host }
nodeRegistration: { taints: [], imagePullPolicy: Never, ignorePreflightErrors: [all] }
skipPhases: [addon]
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
failSwapOn: false
clusterDNS: [$host]
oomScoreAdj: 0
imageGCHighThresholdPercent: 100
evictionHard: { memory.available: 1Mi }
END
    load_images "$1"
    # There is no systemd, so the kubelet starts when kubeadm has written its files.
    ln -s "$(type -P true)" bin/systemctl
    (
        eventually test -s /var/lib/kubelet/config.yaml
        exec kubelet --config /var/lib/kubelet/config.yaml --kubeconfig /etc/kubernetes/kubelet.conf --node-ip $host
    ) >kubelet.log 2>&1 &
    kubeadm init --config kubeadm.yaml --skip-token-print >kubeadm.log 2>&1
    kubectl wait --for condition=Ready node/node-1 --timeout 3m
}

hide_machine() {
    # In the cgroup namespace, new mounts show only the child cgroups.
    mount -t sysfs -o ro sysfs /sys
    "mount_cgroups_$hierarchy"
    # The kubelet would set these for the whole machine. It finds its values in plain files instead.
    for directory in /proc/sys/{vm,kernel,fs}; do mount -o bind,ro "$directory" "$directory"; done
    mkdir bin sysctl lib log etc etc.work
    for setting in vm/{overcommit_memory=1,panic_on_oom=0} kernel/{panic=10,panic_on_oops=1} \
        kernel/keys/root_max{keys=1000000,bytes=25000000}; do
        echo "${setting#*=}" >"sysctl/${setting##*/}"
        mount --bind "sysctl/${setting##*/}" "/proc/sys/${setting%=*}"
    done
    # Compiles this before /usr/libexec is hidden, because parts of the compiler may be there.
    cc -static -x c -o bin/pause - <<<'int pause(void); int main(void) { for (;;) pause(); }'
    mount --bind lib /var/lib
    mount --bind log /var/log
    for directory in /run /usr/libexec; do mount -t tmpfs tmpfs $directory; done
    mount -t overlay -o "lowerdir=/etc,upperdir=$scratch/etc,workdir=$scratch/etc.work" overlay /etc
    for directory in /etc/kubernetes /etc/cni/net.d; do mount --mkdir -t tmpfs tmpfs $directory; done
    mount --make-rshared /
}

make_network() {
    hostname node-1
    ip link set lo up
    ip link add lan address 02:00:00:00:00:01 up type bridge
    ip address add $host/24 dev lan
    ip route add default via $host
    echo 1 >/proc/sys/net/ipv4/ip_forward
    rm -f /etc/hosts /etc/resolv.conf
    printf '%s\n' "127.0.0.1 localhost" "$host node-1" >/etc/hosts
    printf '%s\n' "nameserver $host" "search cluster.local" >/etc/resolv.conf
    # Each new pod gets another address.
    cat >/etc/cni/net.d/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "isDefaultGateway": true, "hairpinMode": true,
    "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}]}
END
}

start_containerd() {
    cat >containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.test/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = { bin_dir = "/usr/lib/cni" }
END
    export CONTAINERD_NAMESPACE=k8s.io
    containerd --config containerd.toml >containerd.log 2>&1 &
    eventually ctr version
}

load_images() {
    local names
    names=$(kubeadm config images list --config kubeadm.yaml)
    ctr images import "$1" >/dev/null
    ctr images tag docker.io/library/ios:etcd "$(grep /etcd: <<<"$names")"
    mkdir image
    ctr images mount docker.io/library/ios:etcd image >/dev/null
    ln -s "$scratch"/image/usr/{bin/ios,local/bin/{etcd,etcdctl}} bin
    make_image pause registry.test/pause:1
    for program in kube-{apiserver,controller-manager,scheduler}; do
        make_image "$program" "$(grep "/$program:" <<<"$names")"
    done
}

# Usage: make_image PROGRAM NAME    The binaries of conda-forge need no library, but they need the loader.
make_image() (
    mkdir "$1" && cd "$1" || exit
    tar --create --dereference --file layer.tar --directory "$(dirname "$(type -P "$1")")" "$1" \
        --directory / "$(ldd /bin/sh | grep -o 'lib[^ ]*/ld-[^ ]*')"
    cat >config.json <<END
{"architecture": "$(dpkg --print-architecture)", "os": "linux", "config": {"Env": ["PATH=/"], "Cmd": ["$1"]},
    "rootfs": {"type": "layers", "diff_ids": ["sha256:$(openssl sha256 -r layer.tar | cut -c -64)"]}}
END
    echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"$2\"], \"Layers\": [\"layer.tar\"]}]" >manifest.json
    tar --create --remove-files -- * | ctr images import - >/dev/null
)

# Starts what Services, DNS and volumes need. DNS responses, including negative ones, are cached for the usual 30 s.
start_addons() {
    kube-proxy --kubeconfig $KUBECONFIG --proxy-mode nftables --conntrack-max-per-core 0 --oom-score-adj 0 \
        --cluster-cidr 10.244.0.0/24 >proxy.log 2>&1 &
    cat >Corefile <<END
. {
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG kubernetes-admin@kubernetes
        ttl 30
    }
    cache 30
    template ANY ANY svc {
        rcode NXDOMAIN
    }
}
END
    coredns -conf Corefile >coredns.log 2>&1 &
    kubectl create -f - <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: { name: local, annotations: { storageclass.kubernetes.io/is-default-class: "true" } }
provisioner: kubernetes.io/no-provisioner
END
    for number in {1..24}; do
        mkdir -p "/var/lib/volumes/$number/lost+found"
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: { name: volume-$number }
spec:
  storageClassName: local
  capacity: { storage: 10Gi }
  accessModes: [ReadWriteOnce]
  local: { path: /var/lib/volumes/$number }
  nodeAffinity:
    required: { nodeSelectorTerms: [matchExpressions: [{ key: kubernetes.io/hostname, operator: Exists }]] }
END
    done | kubectl create -f - >/dev/null
}

# Usage: under_writes COMMAND...    The variables ETCDCTL_* name the cluster.
under_writes() {
    local input writer
    exec {input}> >(exec "$root/deploy/kubernetes/writer")
    writer=$!
    sleep 2
    "$@" {input}>&-
    sleep 2
    echo >&"$input"
    exec {input}>&-
    wait $writer
}
