#!/bin/sh
# Installs what the tests need besides Python: node and some packages for the JavaScript program
# of the Scheduler0 page, rqlite, PostgreSQL, PgBouncer, Redis, openssl, Go, nginx, Caddy, Chromium,
# systemd, Tinyproxy, Prometheus and a C compiler (for scripts/on_dates.py).
# Skips what is already installed.
set -eu
cd "$(dirname "$0")/.."

has() { # command: PostgreSQL's programs are not on the PATH of Debian
    command -v "$1" >/dev/null 2>&1 || [ -x "/usr/sbin/$1" ] ||
        ls /usr/lib/postgresql/*/bin/"$1" >/dev/null 2>&1
}

need() { # command packages: some nodejs packages include npm and conflict with Debian's
    has "$1" && return
    if [ "$(id -u)" -eq 0 ] && command -v apt-get >/dev/null 2>&1; then
        echo "installing $2 (the tests run real programs)"
        [ -n "${updated:-}" ] || apt-get update -qq
        updated=yes
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $2 >/dev/null
    else
        echo "error: the tests need $1, which is not on the PATH" >&2
        echo "hint: install it (Debian, Ubuntu: sudo apt-get install $2), then again" >&2
        exit 2
    fi
}
need node nodejs
need npm npm
need initdb postgresql
need pgbouncer pgbouncer
need redis-server redis-server
need openssl openssl
need go golang-go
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
need chromium-headless-shell chromium-headless-shell

for folder in tests/e2e/seed_client tests/support/rqlite tests/support/axe tests/support/oidc; do
    stamp="$folder/node_modules/.everbell-lock"
    if ! cmp -s "$folder/package-lock.json" "$stamp"; then
        (cd "$folder" && npm ci --loglevel=error >/dev/null)
        cp "$folder/package-lock.json" "$stamp"
    fi
done

.venv/bin/python scripts/setup_lowest.py .venv/lowest

# Debian's cron is only downloaded. A test unpacks it into its container, so it never runs here.
if [ "$(id -u)" -eq 0 ] && [ ! -d .venv/cron ]; then
    [ -n "${updated:-}" ] || apt-get update -qq
    rm -rf .venv/cron.part && mkdir .venv/cron.part
    common=$(apt-cache depends cron | grep -o cron-daemon-common | head -n 1)
    (cd .venv/cron.part && apt-get download -qq -o APT::Sandbox::User=root cron $common)
    mv .venv/cron.part .venv/cron
fi

# Debian's HAProxy is only unpacked, so that no service starts.
if [ "$(id -u)" -eq 0 ] && [ ! -d .venv/haproxy ]; then
    [ -n "${updated:-}" ] || apt-get update -qq
    rm -rf .venv/haproxy.part && mkdir .venv/haproxy.part
    libraries=$(apt-get install -s --no-install-recommends haproxy | awk '/^Inst lib/ {print $2}')
    (
        cd .venv/haproxy.part
        apt-get download -qq -o APT::Sandbox::User=root haproxy $libraries
        for package in *.deb; do dpkg-deb -x "$package" . && rm "$package"; done
    )
    mv .venv/haproxy.part .venv/haproxy
fi

go -C tests/support/ofelia build -buildvcs=false -o "$PWD/.venv/ofelia-libraries" . ||
    echo "warning: the comparison with Ofelia's libraries is skipped; it needs Go 1.25" >&2
