#!/bin/sh
# Runs a command as a newcomer would: without root, in a shallow clone of the last commit.
# It needs root to create the user. The user and the clone are removed afterwards.
set -eu
cd "$(dirname "$0")/.."

# Root's own Python is often in its home directory, which other users can't read.
PYTHON=/usr/bin/python3
if ! $PYTHON -c 'import ensurepip' 2>/dev/null; then
    apt-get update -qq
    sh scripts/install-packages.sh python3-venv
fi

# The user `nobody` won't do: it has no home directory, and tests take it for another user.
user=tester$$
home=$(mktemp -d /tmp/everbell-user.XXXXXX)
trap 'userdel --force "$user"; rm -rf "$home"' EXIT
trap 'exit 1' HUP INT TERM
useradd --no-create-home --home-dir "$home" "$user"
git -c advice.detachedHead=false clone --quiet --depth 1 "file://$PWD" "$home/everbell"
chown -R "$user:" "$home"

cd "$home/everbell"
echo "running \`$*\` as the temporary user $user"
runuser -u "$user" -- env -u TMPDIR -u XDG_CACHE_HOME -u XDG_CONFIG_HOME -u XDG_RUNTIME_DIR \
    PATH=/usr/bin:/bin PYTHON=$PYTHON "$@"
