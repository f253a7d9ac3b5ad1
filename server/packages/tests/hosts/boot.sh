#!/bin/sh
# boot.sh FOLDER CGROUP: becomes the systemd of a host, whose files are a private copy of this machine's.
# It must be process 1 of new namespaces for processes, mounts, network, host name and IPC.
set -eu
cd "$1"
mount -t tmpfs host .
cd "$1"
mkdir changes work root groups
mount -t overlay host -o lowerdir=/,upperdir=changes,workdir=work root

# The host may not change settings of the kernel, or reach devices.
mount -t proc proc root/proc
mount --bind -o ro root/proc/sys root/proc/sys
mount -t sysfs -o ro sysfs root/sys
for folder in dev run tmp root var/log var/lib/apt/lists etc/systemd/system; do
    mount -t tmpfs -o mode=755 host "root/$folder"
done
for device in null zero full random urandom tty; do
    cp -a "/dev/$device" root/dev/
done
mkdir root/dev/pts root/dev/shm
mount -t devpts -o newinstance,ptmxmode=666 devpts root/dev/pts
ln -s pts/ptmx root/dev/ptmx
mount -t cgroup2 none groups
mkdir "groups/$2"
echo 0 >"groups/$2/cgroup.procs"

# It runs no service of this machine, but the journal.
units=root/lib/systemd/system
rm -rf "$units"/*.wants "$units-generators" root/etc/fstab root/etc/etcd root/etc/default/etcd root/var/lib/etcd
rm -f root/usr/sbin/policy-rc.d
mkdir "$units/sysinit.target.wants"
ln -s ../systemd-journald.service "$units/sysinit.target.wants/"
: >root/etc/machine-id

cd root
pivot_root . mnt
umount -l /mnt
exec unshare --cgroup sh -c '
    mount -t cgroup2 none /sys/fs/cgroup
    exec env -i container=test /lib/systemd/systemd --unit=multi-user.target'
