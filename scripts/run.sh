#!/bin/sh
# `make run`: a node in ./.everbell-run on 127.0.0.1:9091 (or EVERBELL_SERVER_PORT) with one
# job every 10 seconds.
# Run it again: data and credentials stay. Remove the directory to start over.
set -eu
cd "$(dirname "$0")/.."
bin="$(dirname "$(command -v everbell)")"
dir="${EVERBELL_RUN_DIR:-$PWD/.everbell-run}"
unset EVERBELL_RUN_DIR # not a setting, so the node would reject it

if [ ! -e "$dir/.first-job" ]; then
    # This script starts the node itself, so it leaves out the advice to do that.
    # A pipe would hide a failure of `init`.
    status=0
    said="$(everbell init "$dir" 2>&1)" || status=$?
    printf '%s\n' "$said" | sed '/^next: /d'
    [ "$status" -eq 0 ] || exit "$status"
fi
cd "$dir"
if [ ! -e .first-job ]; then
    # Commands write to the database, so a job can be created before the node starts.
    # The job may exist without the marker file, if this script was interrupted.
    everbell job get hello >/dev/null 2>&1 ||
        everbell job create hello --every 10s -- /bin/echo "hello from everbell" 2>&1 |
        grep -v "no node is running"
    : >.first-job
fi
echo "for commands: cd $dir, and put $bin into your PATH"
exec everbell start --link
