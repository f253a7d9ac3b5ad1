#!/bin/sh
# Runs after the package is removed. The user and the data stay, and so do the settings until a purge.
set -e
[ "$1" != purge ] || rm -f /etc/etcd/etcd.conf /etc/systemd/system/etcd.service.d/00-etcd-server.conf
if [ "$1" = remove ] || [ "$1" = abort-install ]; then
    [ "$(dpkg-divert --listpackage /etc/default/etcd)" != varve ] ||
        dpkg-divert --quiet --package varve --no-rename --remove /etc/default/etcd
fi
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true
