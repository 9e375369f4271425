# shellcheck shell=bash
# Process 1 of a machine, in its new namespaces: gives the root directory $1 what a kernel would, and starts systemd or the command $2….
set -euo pipefail
[ $$ -eq 1 ]
cd "$1"
shift
[ $# -gt 0 ] || set -- /lib/systemd/systemd

mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
# Other options would change those of the real machine's mount.
mount -t cgroup2 -o "$(findmnt --first-only --noheadings --types cgroup2 --output FS-OPTIONS)" cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/{null,zero,full,random,urandom,tty,fuse} dev
chmod 666 dev/fuse
mkdir -p dev/{pts,shm} former
mount -t devpts -o newinstance,ptmxmode=666,gid=5 devpts dev/pts
mount -t tmpfs tmpfs dev/shm
ln -s pts/ptmx /proc/self/fd dev

pivot_root . former
hash -r
umount --lazy /former
mount --make-rshared /
exec env -i container=other /usr/bin/setpriv \
  --bounding-set=-sys_time,-sys_module,-sys_rawio,-syslog,-audit_control,-audit_read,-wake_alarm "$@"
