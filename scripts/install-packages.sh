#!/bin/sh
# Installs Debian packages without starting or enabling their services. Needs root.
# Debian does both by default, which would leave web servers on port 80 of a developer's machine.
set -eu
POLICY=/usr/sbin/policy-rc.d
SAVED_POLICY=$POLICY.before-everbell

boot_links() { # the links by which systemd and SysVinit start services
    for link in /etc/systemd/system/*.wants/* /etc/systemd/system/*.requires/* /etc/rc2.d/S*; do
        [ ! -L "$link" ] || echo "$link"
    done
}

service_of() { # link: without SysVinit's sequence number, which another package can change
    echo "${1#/etc/rc2.d/S[0-9][0-9]}"
}

disable_new_services() {
    boot_links | while read -r link; do
        service=$(service_of "$link")
        if echo "$enabled_before" | grep -qxF "$service"; then
            continue
        fi
        case $link in
            /etc/rc2.d/*) update-rc.d "$service" disable ;;
            *) rm -f "$link" ;;
        esac
    done
}

finish() {
    rm -f $POLICY
    [ ! -e $SAVED_POLICY ] || mv $SAVED_POLICY $POLICY
    disable_new_services
}

enabled_before=$(boot_links | while read -r link; do service_of "$link"; done)
[ ! -e $POLICY ] || mv -n $POLICY $SAVED_POLICY
trap finish EXIT
trap 'exit 1' HUP INT TERM
# Packages ask this program before they start a service; 101 forbids it. Without the variable, it
# allows everything, so it does no harm if this script is killed before it can clean up.
printf '#!/bin/sh\n[ -z "$START_NO_SERVICES" ] || exit 101\n' >$POLICY
chmod 755 $POLICY

echo "installing these packages, without starting or enabling their services: $*"
START_NO_SERVICES=yes DEBIAN_FRONTEND=noninteractive \
    apt-get install -y -qq --no-install-recommends "$@" >/dev/null
