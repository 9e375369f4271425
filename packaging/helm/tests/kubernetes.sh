# shellcheck shell=bash
# Process 1 of the machine 10.0.0.1, which has all of Kubernetes, and a PostgreSQL beside it.
set -euo pipefail
[ $$ -eq 1 ]
export PATH=/opt/kubernetes/bin:/usr/sbin:/usr/bin KUBECONFIG=/cluster/admin.json
address=10.0.0.1 pods=10.1.0.0/24 services=10.2.0.0/24

# start NAME COMMAND...
start() { "${@:2}" >"/cluster/$1.log" 2>&1 & }

# kubelet changes settings of the whole kernel. Here it gets copies, and only the machine's own network can be changed.
confine_kernel() {
  local setting controllers
  mkdir /run/proc && mount -t proc proc /run/proc
  mount --bind /run/proc/sys/net /proc/sys/net
  while read -r setting; do
    echo "${setting#*=}" >"/run/${setting//[\/=]/-}"
    mount --bind "/run/${setting//[\/=]/-}" "/proc/sys/${setting%=*}"
  done <<END
kernel/keys/root_maxbytes=25000000
kernel/keys/root_maxkeys=1000000
kernel/panic=10
kernel/panic_on_oops=1
vm/overcommit_memory=1
vm/panic_on_oom=0
END
  ln -s /dev/null /dev/kmsg

  umount /sys/fs/cgroup
  mount -t tmpfs tmpfs /sys/fs/cgroup
  while IFS=: read -r _ controllers _; do
    [ -n "$controllers" ] || continue
    mkdir "/sys/fs/cgroup/${controllers#name=}"
    mount -t cgroup -o "${controllers/#name=/none,name=}" cgroup "/sys/fs/cgroup/${controllers#name=}"
  done </proc/self/cgroup
}

start_database() {
  local settings=(/etc/postgresql/*/main)
  echo "listen_addresses = '*'" >>"${settings[0]}/postgresql.conf"
  echo 'host all all 10.0.0.0/8 scram-sha-256' >>"${settings[0]}/pg_hba.conf"
  install -d -o postgres /run/postgresql
  pg_ctlcluster --skip-systemctl-redirect "$(basename "$(dirname "${settings[0]}")")" main start -- -o '-p 5432'
  runuser -u postgres -- psql -qp 5432 <<<"CREATE ROLE quorate LOGIN PASSWORD 'secret'; CREATE DATABASE quorate OWNER quorate;"
}

start_control_plane() {
  local token
  token=$(openssl rand -hex 16)
  echo "$token,test,test,system:masters" >tokens.csv
  openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=api -addext "subjectAltName=IP:$address" -keyout api.key -out api.crt 2>/dev/null
  kubectl config set-cluster test --server "https://$address:6443" --certificate-authority api.crt --embed-certs
  kubectl config set-credentials test --token "$token"
  kubectl config set-context test --cluster test --user test --namespace shop
  kubectl config use-context test

  start etcd etcd --data-dir /var/lib/api-etcd --unsafe-no-fsync
  start api kube-apiserver --advertise-address=$address --etcd-servers=http://127.0.0.1:2379 --service-cluster-ip-range=$services \
    --tls-{cert-file=api.crt,private-key-file=api.key} --token-auth-file=tokens.csv --authorization-mode=RBAC --allow-privileged \
    --service-account-{issuer=https://$address,key-file=api.key,signing-key-file=api.key} --kubelet-preferred-address-types=InternalIP
  until kubectl get --raw /readyz >/dev/null 2>&1; do sleep 1; done
  local alone=("--kubeconfig=$KUBECONFIG" --leader-elect=false --secure-port=0)
  start controllers kube-controller-manager "${alone[@]}" --root-ca-file=api.crt --service-account-private-key-file=api.key
  start scheduler kube-scheduler "${alone[@]}"
  printf '. {\n bind %s\n kubernetes cluster.local {\n  kubeconfig %s\n }\n}\n' $address "$KUBECONFIG" >Corefile
  start dns coredns
}

start_node() {
  mkdir -p /etc/cni/net.d
  cat >/etc/cni/net.d/pods.conflist <<END
{"name": "pods", "cniVersion": "1.0.0", "plugins": [
  {"type": "bridge", "isDefaultGateway": true, "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "$pods"}}
]}
END
  cat >containerd.toml <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
cni.bin_dir = "/usr/lib/cni"
disable_apparmor = true
restrict_oom_score_adj = true
sandbox_image = "localhost/pause:1"
END
  cat >kubelet.json <<END
{"kind": "KubeletConfiguration", "apiVersion": "kubelet.config.k8s.io/v1beta1",
 "clusterDomain": "cluster.local", "clusterDNS": ["$address"], "resolvConf": "",
 "authentication": {"anonymous": {"enabled": true}, "webhook": {"enabled": false}}, "authorization": {"mode": "AlwaysAllow"},
 "protectKernelDefaults": true, "failSwapOn": false, "oomScoreAdj": 1, "maxOpenFiles": $(ulimit -Hn),
 "imageGCHighThresholdPercent": 100, "evictionHard": {"imagefs.available": "0%", "nodefs.available": "0%"}}
END
  start containerd containerd --config containerd.toml
  start kubelet kubelet --config=kubelet.json --kubeconfig="$KUBECONFIG" --node-ip=$address
  start proxy kube-proxy --kubeconfig="$KUBECONFIG" --cluster-cidr=$pods --oom-score-adj=1 \
    --conntrack-{max-per-core,tcp-timeout-established,tcp-timeout-close-wait}=0
}

mkdir /cluster && cd /cluster
hostname m1
ip link set lo up
ip route add $services dev eth0
confine_kernel
echo 1 >/proc/sys/net/ipv4/ip_forward
start_database
start_control_plane
start_node
wait
