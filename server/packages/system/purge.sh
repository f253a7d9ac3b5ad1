#!/bin/sh
# Functions that protect a node from a purge of Debian's etcd. The package's scripts begin with this
# file, and `varve-etcd move` runs it too.

# A purge would delete /var/lib/etcd, the user etcd, the link that starts the unit at boot, and
# /etc/default/etcd. The node uses all of them. The package's script deletes the first three, so it
# gets another name, which dpkg removes with the package. dpkg itself deletes the settings, unless
# they are diverted.
disarm_purge() {
    for package in etcd-server etcd; do
        if script=$(dpkg-query --control-path "$package" postrm 2>/dev/null); then
            [ -z "$script" ] || mv "$script" "$script-disarmed"
            [ -n "$(dpkg-divert --listpackage /etc/default/etcd)" ] ||
                dpkg-divert --quiet --package varve --no-rename --add /etc/default/etcd
        fi
    done
}

# Reverts `disarm_purge`, unless Varve's package is installed.
rearm_purge() {
    [ "$(dpkg-query --show --showformat '${db:Status-Status}' varve 2>/dev/null)" != installed ] || return 0
    for package in etcd-server etcd; do
        if script=$(dpkg-query --control-path "$package" postrm-disarmed 2>/dev/null); then
            [ -z "$script" ] || mv "$script" "${script%-disarmed}"
            undivert_settings
        fi
    done
}

undivert_settings() {
    [ "$(dpkg-divert --listpackage /etc/default/etcd)" != varve ] ||
        dpkg-divert --quiet --package varve --no-rename --remove /etc/default/etcd
}

# Succeeds if a data directory may belong to Debian's etcd.
is_debians() {
    case $(realpath "$1")/ in
        /var/lib/etcd/*) ;;
        *) [ "$(stat -L -c %U "$1")" = etcd ] ;;
    esac
}

