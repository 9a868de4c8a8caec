#!/bin/sh
# Writes requirements/dev.lock: the exact versions of the development environment.
set -eu
cd "$(dirname "$0")/.."

# Tests must see the releases that users get today. If a tool doesn't allow one of them, `pip check`
# fails, and that tool needs its own environment: see maintainers/dependencies.md.
.venv/bin/python -m pip install --quiet --upgrade --upgrade-strategy eager \
    --editable '.[chat,django,otel,postgres,redis]'
.venv/bin/python -m pip check
{
    echo "# Exact versions of the development environment. Written by scripts/lock.sh."
    .venv/bin/python -m pip freeze --all --exclude setuptools --exclude-editable --exclude everbell |
        grep -v -e ' @ ' -e '^-e' -e '://' |
        grep -v -x -F -f requirements/mutants.lock
} >requirements/dev.lock.tmp
mv requirements/dev.lock.tmp requirements/dev.lock
