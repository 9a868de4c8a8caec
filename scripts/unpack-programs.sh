#!/bin/sh
# Unpacks Debian's cron, BusyBox, HAProxy and Docker into .venv, for tests that run as root.
# They aren't installed, so that they replace no program of this machine.
set -eu
cd "$(dirname "$0")/.."
[ "$(id -u)" -eq 0 ] && command -v apt-get >/dev/null || exit 0
if [ -d .venv/cron ] && [ -d .venv/busybox ] && [ -d .venv/haproxy ] && [ -d .venv/docker ]; then
    exit 0
fi
apt-get update -qq
# A folder gets its name last, so that an interrupted download is repeated.
PART=.venv/packages.part

download() { # packages
    echo "downloading into .venv: $*"
    rm -rf $PART
    mkdir $PART
    (cd $PART && apt-get download -qq -o APT::Sandbox::User=root "$@")
}

unpack() { # packages
    download "$@"
    for package in $PART/*.deb; do
        dpkg-deb -x "$package" $PART
        rm "$package"
    done
}

dependency() { # package name: prints the name if this release of Debian has split it off
    apt-cache depends "$1" | grep -o "$2" | head -n 1
}

if [ ! -d .venv/cron ]; then # a test unpacks it into its container
    download cron $(dependency cron cron-daemon-common)
    mv $PART .venv/cron
fi

if [ ! -d .venv/busybox ]; then
    unpack busybox-static # the only build with crond
    [ -d $PART/bin ] || ln -s usr/bin $PART/bin
    mv $PART .venv/busybox
fi

if [ ! -d .venv/haproxy ]; then
    libraries=$(apt-get install -s --no-install-recommends haproxy | awk '/^Inst lib/ {print $2}')
    unpack haproxy $libraries
    mv $PART .venv/haproxy
fi

if [ ! -d .venv/docker ]; then
    sh scripts/install-packages.sh libdevmapper1.02.1 libseccomp2
    unpack docker.io $(dependency docker.io docker-cli) containerd runc busybox-static
    mv $PART .venv/docker
fi
