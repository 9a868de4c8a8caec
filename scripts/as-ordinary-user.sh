#!/bin/sh
# Runs a command as a newcomer would: without root, in a shallow clone of the last commit.
# It needs root to create the user. The user and the clone are removed afterwards.
set -eu
cd "$(dirname "$0")/.."

# A shim of pyenv is in root's home directory, which other users can't read. So find the real file.
PYTHON=$(python3.15 -c 'import os, sys; print(os.path.realpath(sys.executable))')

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
