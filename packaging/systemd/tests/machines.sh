# shellcheck shell=bash
# Machines in namespaces, each with systemd on a copy of $IMAGE. Machine N has the address 10.0.0.N.

# await WHAT COMMAND...: fails the test if the command does not succeed within two minutes, or $PATIENCE seconds.
await() {
  local what=$1 end=$((SECONDS + ${PATIENCE:-120}))
  shift
  until "$@" >"$SITE/awaited" 2>&1; do
    ((SECONDS < end)) || { cat "$SITE/awaited" && echo "waited in vain until $what" && exit 1; }
    sleep 0.2
  done
}

create_network() {
  mkdir -p /run/netns && mount -t tmpfs tmpfs /run/netns
  ip link set lo up
  ip link add switch up type bridge
  ip address add 10.0.0.254/24 dev switch
}

create() {
  local home=$SITE/m$1 unit
  mkdir -p "$home"/{changes,work,root}
  mount -t overlay overlay -o "lowerdir=$IMAGE,upperdir=$home/changes,workdir=$home/work" "$home/root"
  echo "m$1" >"$home/root/etc/hostname"
  printf '%032x\n' "$1" >"$home/root/etc/machine-id"
  : >"$home/root/etc/resolv.conf"
  # These would act on the real machine, or take its CPU.
  for unit in systemd-{sysctl,binfmt,pstore}.service systemd-journald-audit.socket getty.target {etcd,postgresql,e2scrub_reap}.service \
    {apt-daily,apt-daily-upgrade,fstrim,e2scrub_all}.timer; do
    ln -sf /dev/null "$home/root/etc/systemd/system/$unit"
  done

  ip netns add "m$1"
  ip link add "cable$1" up type veth peer name eth0 netns "m$1"
  ip -n "m$1" address add "10.0.0.$1/24" dev eth0
  ip -n "m$1" link set eth0 up
}

plug() { ip link set "cable$1" master switch; }
unplug() { ip link set "cable$1" nomaster; }

init_of() { [ -s "$SITE/m$1/pid" ] && pgrep --parent "$(<"$SITE/m$1/pid")"; }
is_off() { ! init_of "$1"; }

# on N WORD...: runs a command line as root, as ssh does.
on() {
  local init
  init=$(init_of "$1") || return
  nsenter --target "$init" --all --root --wd env -i PATH=/usr/sbin:/usr/bin HOME=/root sh -c "${*:2}"
}

# Does not wait for the end of the boot.
power_on() {
  local own=$CGROUP/m$1-$RANDOM
  mkdir "$own"
  boot "$1" "$own"
}

# boot N CGROUPS [COMMAND...]: the groups are separated by white space, and the command replaces systemd.
boot() {
  local group
  plug "$1"
  (
    for group in $2; do echo $BASHPID >"$group/cgroup.procs"; done
    echo $BASHPID >"$SITE/m$1/pid"
    exec nsenter --net="/run/netns/m$1" unshare --mount --pid --uts --ipc --cgroup --fork --kill-child \
      bash "$(dirname "${BASH_SOURCE[0]}")/boot.sh" "$SITE/m$1/root" "${@:3}"
  ) </dev/null >>"$SITE/m$1/console" 2>&1 &
  disown
}

has_booted() { on "$1" systemctl is-active multi-user.target; }

shut_down() {
  kill -s RTMIN+4 "$(init_of "$1")"
  await "machine $1 is off" is_off "$1"
  unplug "$1"
}
