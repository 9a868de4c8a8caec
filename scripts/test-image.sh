#!/bin/sh
# Build the container image and use it as a new user would, with podman. Then run the tests of jobs in containers
# on Podman, and the guide's Compose file on Docker and Podman. The base image is made from Debian
# packages, because a build server may not reach a registry; elsewhere: BASE=docker.io/library/python:3.15-slim
set -eu
cd "$(dirname "$0")/.."
port=${PORT:-28080} work=$(mktemp -d)
trap 'podman rm -f -v everbell-test >/dev/null 2>&1; rm -rf "$work"' EXIT
{ command -v podman && command -v runc && command -v mmdebstrap && command -v iptables; } >/dev/null ||
    sh scripts/install-packages.sh podman buildah runc netavark aardvark-dns iptables mmdebstrap
# Needed on machines without CAP_SYS_RESOURCE or with version 1 of cgroups.
cat >"$work/containers.conf" <<END
[containers]
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=4096:4096"]
[engine]
runtime = "runc"
END
export CONTAINERS_CONF="$work/containers.conf"
base=${BASE:-localhost/python:debian}
if [ "$base" = localhost/python:debian ] && ! podman image exists "$base"; then
    # Not a pipe: after a failure, podman would keep an empty image, and each later run would use it.
    # Debian's Python is too old, so the image gets the one of the tests, and the libraries that it may link.
    prefix=$(.venv/bin/python -c 'import os, sys; print(os.path.realpath(sys.base_prefix))')
    mmdebstrap --quiet --variant=minbase --include=ca-certificates,libffi8,libsqlite3-0,libreadline8t64 \
        --customize-hook="sync-in $prefix /usr/local" trixie "$work/base.tar"
    podman import -q "$work/base.tar" "$base" >/dev/null
fi
podman build -q --format docker --network host --build-arg PYTHON="$base" -t everbell \
    -v /etc/ssl/certs:/etc/ssl/certs:ro $([ -e /etc/pip.conf ] && echo -v /etc/pip.conf:/etc/pip.conf:ro) . >/dev/null
podman run -d --name everbell-test --read-only --cap-drop all -p "127.0.0.1:$port:9091" everbell >/dev/null 2>&1
curl -fs --retry 50 --retry-delay 1 --retry-all-errors "http://127.0.0.1:$port/readyz"; echo
podman logs everbell-test 2>/dev/null | grep -q api_secret
podman exec everbell-test everbell job create hello -- sh -c 'sleep 0.1 & echo hello' 2>/dev/null
podman exec everbell-test everbell job run hello --wait 2>/dev/null | grep -x hello
echo '@daily id -un' | podman exec -i everbell-test everbell import crontab - >/dev/null 2>&1
podman exec everbell-test everbell job run id-un --wait 2>/dev/null | grep -x everbell
podman logs everbell-test 2>&1 | grep -q 'docker exec CONTAINER everbell open'
link=$(podman exec everbell-test everbell open 2>/dev/null | sed "s/:9091/:$port/")
python3 scripts/sign_in.py "$link" | grep hello >/dev/null
podman healthcheck run everbell-test
podman stop everbell-test >/dev/null 2>&1
[ "$(podman inspect everbell-test --format '{{.State.ExitCode}}')" = 0 ]
echo "the image works"

sh scripts/unpack-programs.sh
TEST_ENGINE=podman .venv/bin/python -m pytest -q --no-header tests/e2e/actions/test_containers.py
# EFFORT adds the long cases. Podman runs health checks only under systemd, which the tests' engine lacks.
TEST_ENGINE=podman EFFORT=2 .venv/bin/python -m pytest -q --no-header tests/e2e/actions/test_container_restarts.py \
    -k 'not health_check'
# Debian's PostgreSQL stands in for the official image. Compose comes from the same release of Debian.
cat >"$work/Containerfile" <<END
FROM $base
RUN apt-get update -q && apt-get install -yq --no-install-recommends postgresql \\
 && apt-get download docker-compose && dpkg-deb -x docker-compose*.deb /compose \\
 && ln -s /usr/lib/postgresql/*/bin/initdb /usr/lib/postgresql/*/bin/pg_ctl /usr/local/bin
ENV PGDATA=/var/lib/postgresql/data
STOPSIGNAL SIGKILL
CMD chown postgres \$PGDATA && su postgres -c '{ [ -e \$PGDATA/base ] || initdb -A trust; } && pg_ctl -w start' \\
 && { createdb -U postgres \$POSTGRES_DB; exec sleep infinity; }
END
podman build -q --format docker --network host -t localhost/everbell-db "$work" >"$work/build.log" 2>&1 || { cat "$work/build.log"; exit 1; }
podman run --rm --network none -v "$work:/out" localhost/everbell-db cp /compose/usr/libexec/docker/cli-plugins/docker-compose /out
for image in everbell everbell-db; do podman save -q -o "$work/$image.tar" "localhost/$image"; done
for engine in docker podman; do .venv/bin/python scripts/try_compose_guide.py "$engine" "$work"; done
