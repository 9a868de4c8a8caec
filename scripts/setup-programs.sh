#!/bin/sh
# Installs the programs that the system tests run. Without root, it only names the missing ones.
set -eu

has() { # command: PostgreSQL's programs are not on the PATH of Debian
    command -v "$1" >/dev/null 2>&1 || [ -x "/usr/sbin/$1" ] ||
        ls /usr/lib/postgresql/*/bin/"$1" >/dev/null 2>&1
}

missing="" packages=""
need() { # command packages: some nodejs packages include npm and conflict with Debian's
    has "$1" || missing="$missing $1" packages="$packages $2"
}
need node nodejs
need npm npm
need initdb postgresql
need pgbouncer pgbouncer
need redis-server redis-server
need openssl openssl
need go golang-go
need javac default-jdk-headless
need cc "gcc libc6-dev"
need systemd-analyze systemd
need systemd-nspawn "systemd-container dbus"
need start-stop-daemon dpkg
need nginx nginx-light
need caddy caddy
need tinyproxy tinyproxy-bin
need promtool prometheus
need msmtp msmtp
need rsync rsync
need curl curl
need wget wget
need jq jq
need ps procps
need chromium-headless-shell chromium-headless-shell
if [ -n "${DEEP:-}" ]; then # only for `make test-deep`
    need rabbitmq-server rabbitmq-server
    [ -x .venv/ntfy/bin/ntfy ] || .venv/bin/python scripts/conda_forge.py ntfy .venv/ntfy
fi

[ -n "$missing" ] || exit 0
if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null 2>&1; then
    echo "warning: tests that need these programs will be skipped:$missing" >&2
    echo "hint: on Debian and Ubuntu: sudo apt-get update && sudo sh scripts/install-packages.sh$packages" >&2
    exit 0
fi
apt-get update -qq
sh "$(dirname "$0")/install-packages.sh" $packages
