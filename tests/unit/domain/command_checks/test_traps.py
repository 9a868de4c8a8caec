"""Which commands have a trap, and what their corrected commands do in a real shell."""

import shlex
import subprocess

import pytest
from msgspec.structs import replace

from everbell.domain.command_checks.directory_needs import directory_need
from everbell.domain.command_checks.traps import new_traps
from everbell.domain.jobs.actions import CommandAction, ScriptAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Expect

STORING_PIPES = """\
sh -c 'pg_dump shop | gzip > /b/x.gz'
sh -c 'echo pipefail; pg_dump shop | sudo -u mysql mysql copy'
sh -c 'tar c /srv | openssl enc -aes256 -out /b/x'
sh -c 'tar c /srv | nice -n 19 ssh web2 "cat > x.tar"'
sh -c 'pg_dump shop | curl -sT - https://example.com/x'
sh -c 'docker exec db pg_dump | docker exec -i copy psql'
sh -c 'cd /srv && sudo sh -c "pg_dump shop | gzip > x.gz"'
sh -c 'pg_dump shop | gzip > /b/x.gz || mail root'
bash -c 'pg_dump shop | tee >(gzip > /b/x.gz) > /dev/null'
su postgres -c 'pg_dumpall | zstd > /b/x.zst'
"""
DIRECTORY_TRAPS = """\
rsync -a --delete ./ /srv/mirror/
sudo -u backup nice -n 10 rsync -a --delete ./ /srv/mirror/
flock -n /run/lock/a -c 'tar czf /b/x.tgz .'
su app -c 'tar czf /b/x.tgz "$PWD"'
aws s3 sync . s3://pages --delete
rsync --log-file /var/log/mirror -a --delete ./ /srv/mirror/
find . -mtime +7 -delete
sh -c 'set -e; echo cleaning; rm -rf ./*'
"""
TRAPS_THAT_STILL_START = """\
sh -c 'pg_dump shop > a.sql; cp a.sql /b/; rm -rf *'
sh -c 'wget -q https://example.com/a; tar czf /b/x.tgz .'
sh -c 'rm -rf ./*; pg_dump shop > /b/x.sql'
sh -c 'pack() { tar czf /b/x.tgz .; }; pg_dump shop > a.sql; pack'
sh -c 'if [ "$1" = mirror ]; then rsync -a ./ /srv/mirror/; fi; pg_dump shop > /b/x.sql'
"""
HARMLESS = """\
sh -c 'pg_dump shop > shop.sql'
sh -c '. app/env.sh; ./task.sh >> app.log'
rsync -a web1:/srv/site/ .
aws s3 sync /srv s3://pages --exclude '*' --include '*.html'
find /srv/spool -name '*' -delete
sh -c 'aide --check 2>&1 | mail root'
sh -c 'openssl s_client -connect a:443 | openssl x509 -checkend 86400'
sh -c 'curl -s https://example.com/a.gz | gzip -d > /srv/a'
sh -c 'echo "vacuum" | psql shop'
sh -c 'find /var/log -name "*.1" | xargs gzip'
sh -c 'pg_dump shop | gzip > /b/x.gz || true'
sh -c 'pg_dump shop | sudo -u mysql tee /b/x.sql'
sh -c 'grep -E "a|gzip" /var/log/x'
bash -o pipefail -c 'pg_dump shop | gzip > /b/x.gz'
bash -c 'set -euo pipefail; pg_dump shop | gzip > /b/x.gz'
bash -c 'pg_dump shop | gzip > /b/x.gz; exit ${PIPESTATUS[0]}'
bash -c 'backup &> /var/log/backup'
sh -c 'find /spool -mmin +60 | grep -q .'
awk -F . '{print $1}' /etc/hosts
su - app -c 'tar czf /b/x.tgz .'
sudo -i -u app tar czf /b/x.tgz .
docker run -w /data image sh -c 'tar czf /b/x.tgz .'
uv run --directory /srv/app ./report.py
tar -C /srv -czf /b/x.tgz .
tar czfC /b/x.tgz /srv .
sh -c 'tar -C . -xf /b/x.tar && publish'
sh -c 'cp -t . /srv/a && publish'
sh -c 'rclone copy remote:site . --config /etc/rclone.conf && publish'
sh -c 'grep ERROR /var/log/app | gzip > /b/errors.gz'
sh -c 'dmesg | head -n 100 | gzip > /b/first.gz'
find /srv -path ./* -delete
sh -c 'pack() { tar czf /b/x.tgz .; }; cd /srv; pack'
sh -c 'pg_dump shop > f && cp f /b/'
sh -c 'pg_dump shop > a.sql && gzip *.sql && mv *.gz /b/'
sh -c 'rsync -a web1:/srv/site/ . && publish'
"""


def job(line, **fields):
    return Definition(name="job", action=CommandAction(argv=tuple(shlex.split(line)), **fields))


def kinds(definition, stored=None):
    return [trap.kind for trap in new_traps(definition, stored, ["sh", "bash"])]


@pytest.mark.parametrize("line", STORING_PIPES.splitlines())
def test_a_pipe_that_stores_data_is_a_trap(line):
    assert kinds(job(line)) == ["pipe"]


@pytest.mark.parametrize("line", (DIRECTORY_TRAPS + TRAPS_THAT_STILL_START).splitlines())
def test_work_on_the_whole_directory_is_a_trap_until_the_job_names_it(line):
    assert kinds(job(line)) == ["directory"]
    assert kinds(job(line, cwd="~")) == ["directory"]
    assert kinds(job(line, cwd="/srv")) == []


@pytest.mark.parametrize("line", DIRECTORY_TRAPS.splitlines())
def test_a_stored_job_that_would_read_the_empty_directory_does_not_start(line):
    assert directory_need(job(line).action).is_certain


@pytest.mark.parametrize("line", (TRAPS_THAT_STILL_START + HARMLESS).splitlines())
def test_other_stored_jobs_start(line):
    need = directory_need(job(line).action)

    assert need is None or not need.is_certain


@pytest.mark.parametrize("line", HARMLESS.splitlines())
def test_other_commands_have_no_trap(line):
    assert kinds(job(line)) == []


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("pg_dump shop | gzip > /b/x.gz", ["pipe"]),
        ("\ufeff#!/bin/bash\r\npg_dump shop | gzip > /b/x.gz\n", ["pipe"]),
        ("#!/bin/bash\nset -o pipefail\npg_dump shop | gzip > /b/x.gz", []),
        ("backup &> /var/log/backup", ["redirection"]),
        ("#!/usr/bin/env perl\nprint 1 | gzip;", ["interpreter"]),
    ],
)
def test_the_traps_of_a_script(text, expected):
    assert kinds(Definition(name="job", action=ScriptAction(text=text))) == expected


def test_only_a_rule_about_the_output_can_notice_a_broken_dump():
    dump = job("sh -c 'pg_dump shop | gzip > /b/x.gz'")

    assert kinds(replace(dump, expect=Expect(no_text=("error",)))) == []
    assert kinds(replace(dump, expect=Expect(codes=(0, 1)))) == ["pipe"]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("sh -c 'date; pg_dump shop | gzip > /b/other.gz'", []),
        ("sh -c 'pg_dump blog | gzip > /b/x.gz'", ["pipe"]),
    ],
)
def test_an_edit_has_a_new_trap_only_if_it_changes_the_pipe(line, expected):
    assert kinds(job(line), job("sh -c 'pg_dump shop | gzip > /b/x.gz'")) == expected


@pytest.mark.parametrize(
    "line",
    [
        "sh -c '$DUMP | gzip > x.gz'",
        "bash -ec '$DUMP | gzip > x.gz; echo cleaning'",
        "bash -c '$DUMP | tee >(gzip > x.gz) > /dev/null'",
        "nice flock lock -c '$DUMP | gzip > x.gz'",
    ],
)
@pytest.mark.parametrize(("dump", "exit_code"), [("true", 0), ("false", 1)])
def test_the_corrected_command_ends_as_its_dump_does(line, dump, exit_code, tmp_path, monkeypatch):
    monkeypatch.setenv("DUMP", dump)
    [trap] = new_traps(job(line, cwd="/srv"), None, [])

    result = subprocess.run(trap.command, cwd=tmp_path, check=False)

    assert result.returncode == exit_code
    assert kinds(job(shlex.join(trap.command), cwd="/srv")) == []


def test_the_fix_of_a_stored_job_shows_no_password():
    [trap] = new_traps(job("sh -c 'mysqldump -pHunter22 shop | gzip > /b/x.gz'"), None, [])

    assert "Hunter22" not in trap.fix("job", "")


def test_no_command_for_bash_is_offered_if_its_echo_would_print_something_else():
    [trap] = new_traps(job("""sh -c '{ echo "a\\tb"; dump; } | gzip > /b/x.gz'"""), None, [])

    assert trap.command is None
