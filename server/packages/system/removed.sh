# Runs after the package is removed, appended to purge.sh. The user and the data stay, and so do the
# settings until a purge.
set -e
[ "$1" != purge ] || rm -f /etc/etcd/etcd.conf /etc/systemd/system/etcd.service.d/00-etcd-server.conf
if [ "$1" = remove ] || [ "$1" = abort-install ]; then
    undivert_settings
fi
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true
