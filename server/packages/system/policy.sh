#!/bin/sh
# The scripts that restart or stop units begin with this file.

# Prints the package's units for which Debian's policy-rc.d allows an action. deb-systemd-invoke asks
# the same question, but passes no options to systemctl, and one forbidden unit would block the other.
units_allowed_to() {
    for unit in etcd.service varve-backup.service; do
        status=0
        [ ! -x /usr/sbin/policy-rc.d ] || /usr/sbin/policy-rc.d "$unit" "$1" >&2 || status=$?
        if [ "$status" = 101 ]; then
            echo "varve: policy-rc.d forbids to $1 $unit" >&2
        else
            echo "$unit"
        fi
    done
}

