# shellcheck shell=bash
# The steps of ../test. Machines 1 to 3 run the package with etcd as the program, 4 joins later, and 9 has one plain PostgreSQL.
set -euo pipefail
here=$(dirname "$0")
# shellcheck source=packaging/systemd/tests/machines.sh
. "$here/machines.sh"
cd "$SITE"
mkdir bin && ln -s "$QUORATE" bin/quorate && ln -s "$here/ssh" bin/ssh
PATH=$SITE/bin:$PATH
export QUORATE_SERVER=https://10.0.0.1:8470,https://10.0.0.2:8470,https://10.0.0.3:8470
# It passes through the quoting of init and of systemd.
# shellcheck disable=SC1003,SC2016
odd_word='it'\''s "a" $HOME %n `b` \'
ready='etcdctl --endpoints 127.0.0.1:{port} endpoint status'

say() { printf 'ok   %s\n' "$*"; }
cli() { quorate --ca quorate-cluster/ca.pem --token-file quorate-cluster/admin.token "$@"; }
show_logs() {
  local machine
  for machine in 1 2 3 4; do on $machine "journalctl --lines 15 --no-pager --unit 'quorate*'" || true; done
}
trap '[ $? -eq 0 ] || show_logs' EXIT

# etcd_on MACHINE ARGUMENT...: through that machine's router.
etcd_on() {
  local files=quorate-cluster/client
  "$IMAGE/usr/bin/etcdctl" --endpoints "10.0.0.$1:8480" --cacert $files/ca.pem --cert $files/tls.pem --key $files/tls.key \
    --dial-timeout 10s --command-timeout 30s "${@:2}"
}

# Runs what init has printed. Only the CLI's commands are repeated, while the processes start.
run_printed() {
  local line
  while IFS= read -r -u 3 line; do
    case $line in
      'quorate '*add-node* | 'quorate '*rebalance) await "\`$line\` succeeds" bash -c "$line --yes" ;;
      'quorate '*) await "\`$line\` succeeds" bash -c "$line" ;;
      *) bash -ec "$line" ;;
    esac
  done 3<<<"$1"
}

start_database() {
  local settings=m9/root/etc/postgresql/15/main
  create 9
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=database -addext subjectAltName=IP:10.0.0.9 \
    -addext basicConstraints=CA:FALSE -keyout $settings/tls.key -out $settings/tls.pem 2>/dev/null
  chown --reference $settings $settings/tls.*
  printf '%s\n' "listen_addresses = '*'" 'port = 5432' "ssl_cert_file = '/etc/postgresql/15/main/tls.pem'" \
    "ssl_key_file = '/etc/postgresql/15/main/tls.key'" >>$settings/postgresql.conf
  echo 'hostssl all all samenet scram-sha-256' >>$settings/pg_hba.conf
  rm m9/root/etc/systemd/system/postgresql.service
  power_on 9
  await "PostgreSQL runs" on 9 pg_isready
  on 9 runuser -u postgres -- psql -q <<<"CREATE ROLE quorate LOGIN PASSWORD 'secret'; CREATE DATABASE quorate OWNER quorate;"
}

install_machine() {
  create "$1"
  power_on "$1"
  await "machine $1 has booted" has_booted "$1"
  cp quorate_*.deb "m$1/root/quorate.deb"
  on "$1" dpkg --force-unsafe-io --install /quorate.deb >/dev/null 2>&1
}

follow_guide() {
  local machine printed
  DPKG_DEB_COMPRESSOR_LEVEL=0 "$here/../../debian/build" "$QUORATE" 0.0 . >/dev/null
  for machine in 1 2 3; do install_machine $machine; done
  # shellcheck disable=SC2016 # The program's shell expands them.
  printed=$(quorate init --systemd --hosts 10.0.0.1,10.0.0.2,10.0.0.3 --database postgres://quorate:secret@10.0.0.9/quorate \
    --database-ca m9/root/etc/postgresql/15/main/tls.pem --files --expose metrics=443 --ready "$ready" \
    -- sh -c 'printf "word <%s>\n" "$0"; exec "$@"' "$odd_word" \
    etcd --data-dir '{dir}/etcd' --listen-client-urls 'http://{listen}' --advertise-client-urls 'http://{listen}' \
    --listen-peer-urls 'http://127.0.0.1:{port:peer}' --listen-metrics-urls 'http://127.0.0.1:{port:metrics}' \
    --heartbeat-interval 10 --election-timeout 50)
  run_printed "$printed"
  etcd_on 1 put key first >/dev/null
  await "the cluster is well" cli check
  for machine in 1 2 3; do on $machine journalctl --unit quorate-sidecar --output cat; done >sidecars.log
  grep -qF "word <$odd_word>" sidecars.log
  say "the commands of init start the units, and the program gets its words"
}

# The program serves, so the sidecar's probe has succeeded.
tcp_listener() {
  local files=quorate-cluster/client sidecar
  sidecar=$(on 1 systemctl show --value --property MainPID quorate-sidecar)
  on 1 "grep -qzxF -e '$ready' -e '--ready=$ready' /proc/$sidecar/cmdline"
  [ "$(on 1 sysctl --values net.ipv4.ip_unprivileged_port_start)" -gt 443 ]
  printf 'GET /health HTTP/1.0\r\n\r\n' | openssl s_client -quiet -verify_quiet -verify_return_error -connect 10.0.0.1:443 \
    -servername router -CAfile $files/ca.pem -cert $files/tls.pem -key $files/tls.key >health
  grep -qF '"health":"true"' health
  say "a TCP listener serves on port 443, and --ready has a command with spaces"
}

reload() {
  on 1 systemctl reload quorate
  await "the file is read again" on 1 "journalctl --unit quorate | grep 'configuration read again'"
  on 1 'cp -p /etc/quorate/quorate.toml /good && echo nonsense >>/etc/quorate/quorate.toml'
  if on 1 systemctl reload quorate 2>/dev/null; then echo "a broken file was reloaded" && exit 1; fi
  on 1 'mv /good /etc/quorate/quorate.toml && systemctl is-active --quiet quorate'
  say "a reload works, and fails for a broken file"
}

back_up() {
  etcd_on 1 put key saved >/dev/null
  on 1 'systemctl enable --quiet --now quorate-backup.timer && systemctl start quorate-backup'
  etcd_on 1 put key later >/dev/null
  on 1 quorate repo restore main --from /var/lib/quorate-backup --yes --reason test >/dev/null
  [ "$(etcd_on 1 get key --print-value-only)" = saved ]
  say "the timer's backup is restored"
}

renew() {
  run_printed "$(quorate init --renew)"
  await "the new certificate is used" on 2 "journalctl --unit quorate-sidecar | grep 'renewed credentials.*tls.pem'"
  etcd_on 2 put key renewed >/dev/null
  await "the cluster is well" cli check
  say "certificates are renewed"
}

# The milliseconds that the program's last start has taken, by the log of its sidecar.
start_time() {
  local primary
  primary=$(cli primary main)
  on "${primary:1:1}" journalctl --unit quorate-sidecar --output cat |
    awk -F 'took=' '/the program serves/ { took = $2 ~ /ms/ ? $2 + 0 : $2 * 1000 } END { printf "%d", took }'
}

# silence MACHINE: the primary's, or the database's. A client writes through the router of another machine, and waits at most 2 s beyond
# the program's start. Each write includes the start of etcdctl, which the shortest one stands for.
silence() {
  local router=$(($1 % 3 + 1)) written=0 longest=0 shortest=30000 start=0 began took end
  if [ "$1" != 9 ]; then
    cli switchover main --to "g$1" --wait --yes >/dev/null
    etcd_on $router put key moved >/dev/null
    await "the cluster is well" cli check
  fi
  unplug "$1"
  end=$((SECONDS + 10))
  while ((SECONDS < end)); do
    began=${EPOCHREALTIME/./}
    etcd_on $router put "silent/$1/$written" value >/dev/null
    took=$(((${EPOCHREALTIME/./} - began) / 1000))
    longest=$((took > longest ? took : longest)) shortest=$((took < shortest ? took : shortest)) written=$((written + 1))
  done
  plug "$1"
  await "the cluster is well" cli check
  [ "$(etcd_on $router get --prefix "silent/$1/" --keys-only | grep -c .)" -eq $written ]
  [ "$1" = 9 ] || start=$(start_time)
  local result="all $written writes succeed, and the gap is $((longest - shortest)) ms, of which the program starts for $start ms"
  ((longest - shortest <= start + 2000)) || { echo "too slow: $result" && exit 1; }
  say "machine $1 is silent for 10 s: $result"
}

boot_without_database() {
  shut_down 3
  unplug 9
  power_on 3
  await "machine 3 has booted" has_booted 3
  on 3 systemctl is-active --quiet quorate-sidecar
  plug 9
  await "the cluster is well" cli check
  say "a machine boots and starts its sidecar without the database"
}

add_host() {
  install_machine 4
  run_printed "$(quorate init --add-host 10.0.0.4)"
  await "g4 is healthy" cli node g4
  say "a fourth host joins"
}

create_network
start_database
follow_guide
tcp_listener
reload
renew
for machine in 1 2 3 9; do silence $machine; done
boot_without_database
add_host
# Last, because a restored repository has no request ids: a failover in its first 10 s leaves a write's outcome unknown.
back_up
