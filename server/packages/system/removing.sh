# Runs before the package is removed or updated, appended to policy.sh. dpkg calls it with "remove" or
# "upgrade", rpm with the number of versions that stay.
set -e
[ -d /run/systemd/system ] || exit 0
case "$1" in
    remove | 0)
        systemctl disable etcd.service varve-backup.service || true
        for unit in $(units_allowed_to stop); do
            systemctl stop "$unit" || true
        done
        ;;
esac
