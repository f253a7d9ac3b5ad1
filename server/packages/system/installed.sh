# Runs after an installation or update, appended to policy.sh. dpkg calls it with "configure" and the
# old version, rpm with the number of installed versions.
set -e
if ! getent passwd etcd >/dev/null; then
    useradd --system --user-group --home-dir /var/lib/etcd --no-create-home \
        --shell /usr/sbin/nologin etcd
fi
# The file belongs to the administrator, so no update replaces or restores it. It would change the
# data directory of a node that has run without it.
if [ ! -e /etc/etcd/etcd.conf ]; then
    case "$1 $2" in
        "configure " | "1 ") install -D -m 644 /usr/share/varve/etcd.conf /etc/etcd/etcd.conf ;;
    esac
fi
# This package replaces the unit of Debian's etcd, which named the member after its host. A drop-in
# keeps that name. It is the first one, so that every other setting overrides it.
has_run_debians_unit() {
    # After a purge, only the diversion shows that Debian's etcd was installed.
    [ -n "$(dpkg-divert --listpackage /etc/default/etcd)" ] && [ ! -f /etc/systemd/system/etcd.service ] &&
        { [ -d /var/lib/etcd/default/member ] || [ -e /usr/bin/etcd.former ]; }
}
if [ "$1 $2" = "configure " ] && has_run_debians_unit; then
    mkdir -p /etc/systemd/system/etcd.service.d
    printf '%s\n' "# From the unit of Debian's etcd-server." '[Service]' \
        'Environment=ETCD_NAME=%H VARVE_DEFAULT_DATA_DIR=/var/lib/etcd/default' \
        >/etc/systemd/system/etcd.service.d/00-etcd-server.conf
fi
[ -d /run/systemd/system ] || exit 0
if [ -x /usr/bin/deb-systemd-helper ]; then
    # Debian's etcd may have left its unit masked.
    deb-systemd-helper unmask etcd.service >/dev/null || true
fi
systemctl daemon-reload || true
# The first installation starts nothing, because the node would form a cluster before it is
# configured. An update leaves the units running that require the node.
case "$1 $2" in
    "configure " | "1 ") ;;
    *)
        for unit in $(units_allowed_to restart); do
            systemctl --no-block --job-mode=ignore-requirements try-restart "$unit" || true
        done
        ;;
esac
