# Runs before an installation or update, appended to purge.sh.
set -e
disarm_purge

# A unit that the administrator has written would be overwritten, with the node's data directory
# among its settings. So a copy stays in force.
own_unit=/etc/systemd/system/etcd.service
is_packaged() {
    grep -q '^Description=Varve' "$1" || dpkg-query --search '*/systemd/system/etcd.service' || rpm -qf "$1"
}
for unit in /usr/lib/systemd/system/etcd.service /lib/systemd/system/etcd.service; do
    if [ -f "$unit" ] && [ ! -e "$own_unit" ] && ! is_packaged "$unit" >/dev/null 2>&1; then
        mkdir -p /etc/systemd/system
        cp -p "$unit" "$own_unit"
        echo "varve: your unit stays in force as $own_unit. To use the package's, move its settings to /etc/etcd/etcd.conf, and remove it." >&2
    fi
done
