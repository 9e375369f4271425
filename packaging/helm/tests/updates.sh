# shellcheck shell=bash
# The steps of ../test-kubernetes. The program is etcd.
set -euo pipefail
here=$(dirname "$0")
# shellcheck source=packaging/systemd/tests/machines.sh
. "$here/../../systemd/tests/machines.sh"
cd "$SITE"
export KUBECONFIG=$SITE/m1/root/cluster/admin.json HOME=$SITE PATH=$PATH:$IMAGE/opt/kubernetes/bin PATIENCE=300

say() { printf 'ok   %s, after %s s\n' "$*" $SECONDS; }
cli() { kubectl exec notes-supervisor-0 -- quorate "$@"; }
etcd_client() { nsenter --net=/run/netns/m1 chroot "$IMAGE" etcdctl --endpoints "$router:8480" --dial-timeout 10s --command-timeout 30s "$@"; }
show_logs() {
  tail -n 5 m1/console m1/root/cluster/*.log
  kubectl get pods && kubectl get events | tail -n 20 && cli status
}
trap '[ $? -eq 0 ] || show_logs' EXIT

start_kubernetes() {
  local group
  while read -r group; do
    mkdir "$group"
    if [ -e "$group/cpuset.cpus" ]; then cp "$group"/../cpuset.{cpus,mems} "$group"; fi
  done <cgroups
  create_network
  create 1
  # containerd needs a file system that is no overlay.
  mkdir m1/containerd m1/root/var/lib/containerd -p && mount --bind m1/containerd m1/root/var/lib/containerd
  cp "$here/kubernetes.sh" m1/root
  boot 1 "$(<cgroups)" /bin/bash /kubernetes.sh
  await "the node is ready" kubectl wait --for=condition=Ready node/m1
}

# add_image NAME PROGRAM...: has the programs of the machine with their libraries, and what the chart's README asks for.
add_image() {
  local programs
  programs=$(printf '/usr/bin/%s ' sh cp date rm sleep "${@:2}")
  on 1 "mkdir -p /image && cd /image && rm -f * &&
    tar --create --dereference --hard-dereference --file layer.tar $programs \$(ldd $programs | grep -o '/lib[^ ]*' | sort -u) \
      /lib/*/libgcc_s.so.1 /lib/*/libm.so.6 2>/dev/null"
  cat >m1/root/image/config.json <<END
{"os": "linux", "architecture": "$(dpkg --print-architecture)",
 "config": {"Entrypoint": ["/usr/bin/${2:-sleep}"], "Cmd": $([ $# -gt 1 ] && echo '[]' || echo '["infinity"]'), "Env": ["PATH=/usr/bin"], "User": "10001:10001"},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum m1/root/image/layer.tar | cut -d ' ' -f 1)"]}}
END
  printf '[{"RepoTags": ["localhost/%s"], "Config": "config.json", "Layers": ["layer.tar"]}]' "$1" >m1/root/image/manifest.json
  on 1 'tar -C /image -c . | ctr --namespace k8s.io images import - >/dev/null'
}

add_volume() {
  on 1 mkdir -p "/volumes/$1"
  kubectl create --filename - >/dev/null <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: $1}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 10Gi}
  local: {path: /volumes/$1}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [m1]}]}]}}
END
}

# release [FLAG OF ETCD]: the values beside etcd.yaml only fit the chart onto one small machine.
release() {
  cp "$here/../etcd.yaml" values.yaml
  printf '    - %s\n' --heartbeat-interval=10 --election-timeout=50 "$@" >>values.yaml
  helm --namespace shop upgrade --install notes "$here/../quorate" --values values.yaml >/dev/null \
    --set image=localhost/quorate:test,nodes.image=localhost/etcd:1,antiAffinity=false,settleSeconds=10,nodes.drainSeconds=10 \
    --set nodes.resources.requests.cpu=100m,supervisors.resources.requests.cpu=100m
}

until_rolled_out() { kubectl rollout status statefulset --timeout 600s >/dev/null; }

install_chart() {
  cp "$QUORATE" m1/root/usr/bin/quorate
  add_image pause:1
  add_image quorate:test quorate
  add_image etcd:1 etcd
  kubectl create namespace shop >/dev/null
  for volume in a b c; do add_volume $volume; done
  # The commands of the README.
  eval "$(sed -n '/^openssl /,/secret generic quorate-tls/p' "$here/../README.md")" >/dev/null 2>&1
  kubectl create secret generic quorate-database --from-literal=url=postgres://quorate:secret@10.0.0.1/quorate >/dev/null
  release
  until_rolled_out
  cli repo add main --yes --reason test >/dev/null
  router=$(kubectl get service notes-router --output 'jsonpath={.spec.clusterIP}')
  etcd_client put key first >/dev/null
  await "the cluster is well" cli status
  cli explain main | grep -q 'Its program on .* is etcd'
  say "the chart serves"
}

# Until the file `enough` exists.
write() {
  local written=0
  while [ ! -e enough ]; do
    etcd_client put "load/$written" value >/dev/null
    written=$((written + 1))
    sleep 0.2
  done
  [ "$(etcd_client get --prefix load/ --keys-only | grep -c .)" -eq $written ]
  say "all $written writes have succeeded, and are there"
}

pod_ids() { kubectl get pods notes-node-0 notes-node-1 --output 'jsonpath={.items[*].metadata.uid}'; }
has_failed_trial() { kubectl get events | grep 'notes-node-2 has not passed its trial.*does not serve on'; }

update_to_bad_version() {
  local before
  before=$(pod_ids)
  release --snapshot-cuont=5000
  await "the first pod fails its trial" has_failed_trial
  if kubectl rollout status statefulset notes-node --timeout 30s >/dev/null 2>&1; then echo "the update has gone on" && exit 1; fi
  [ "$(pod_ids)" = "$before" ]
  cli output main | grep 'not defined: -snapshot-cuont' >/dev/null
  say "a misspelt flag stops at the first pod"

  helm --namespace shop rollback notes >/dev/null
  until_rolled_out
  say "the rollback replaces that pod"
}

start_kubernetes
install_chart
write &
writer=$!
update_to_bad_version
release --snapshot-count=5000
until_rolled_out
await "the cluster is well" cli status
say "a good version reaches all pods"
touch enough
wait $writer
