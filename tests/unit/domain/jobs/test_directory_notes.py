"""Which commands get the warning about their empty directory."""

import shlex

import pytest
from msgspec.structs import replace

from everbell.domain.job import CommandAction, Definition, ScriptAction
from everbell.domain.jobs.directory_notes import directory_notes, may_lack_directory

TRAPS = """\
rsync -a --delete ./ /srv/mirror/
tar czf /srv/pages.tgz .
restic backup --files-from=./list
sudo tar -C . -czf /srv/pages.tgz site
tar czf /srv/pages.tgz ./site -C /etc nginx
jq . ./data.json
./backup.sh
rsync -a -e ssh --delete ./ web1:/srv/mirror/
tar -C /srv/site -czf ./pages.tgz .
sh -c 'rsync -a --delete "$PWD/" /srv/mirror/'
sh -c '(cd /srv && make .); rsync -a --delete ./ /srv/mirror/'
sh -c 'du -sh . > /srv/size'
sh -c 'pg_dump shop > ./shop.sql'
sh -c '. ./settings; backup'
sh -c 'cp -r ./* /srv/copy; cd /srv'
"""
HARMLESS = """\
rsync -a /srv/site/ /srv/mirror/
tar -C /srv/site -czf /srv/pages.tgz .
nice tar czf /srv/pages.tgz --directory=/srv/site .
git -C /srv/site add .
make -C/srv/site ./index.html
sh -c 'curl -s http://localhost | jq .'
sh -c 'cd /srv/site && tar czf /srv/pages.tgz .'
sh -c '. /etc/profile; backup'
timeout 60 ssh web1 ./deploy
docker exec app ./manage.py clearsessions
env -C /srv/site ./deploy
sh -c 'hostname | cut -d . -f1'
sh -c '(cd /srv && make .); sync'
ssh web1 sh -c 'du .'
echo ... done.
"""


def job(line, **fields):
    return Definition(name="job", action=CommandAction(argv=tuple(shlex.split(line)), **fields))


@pytest.mark.parametrize("line", TRAPS.splitlines())
def test_a_trap_gets_a_warning_unless_the_job_has_a_directory(line):
    [warning] = directory_notes(None, job(line))

    assert "--cwd" in warning
    assert directory_notes(None, job(line, cwd="/srv")) == []


@pytest.mark.parametrize("line", HARMLESS.splitlines())
def test_other_commands_get_none(line):
    assert directory_notes(None, job(line)) == []


def test_only_a_shell_script_is_read():
    def notes(text):
        return directory_notes(None, Definition(name="job", action=ScriptAction(text=text)))

    assert notes("#!/bin/bash\ntar czf /srv/pages.tgz .\n")
    assert not notes("#!/usr/bin/python3\nfrom . import backup\n")


def test_an_edit_warns_only_if_it_changes_the_command_or_removes_the_directory():
    trap = job("du .")

    assert directory_notes(job("du /srv"), trap)
    assert directory_notes(job("du .", cwd="/srv"), trap)
    assert not directory_notes(trap, replace(trap, action=replace(trap.action, env={"A": "b"})))


def test_the_directory_explains_no_missing_full_path():
    missing = "cat: {}: No such file or directory"

    assert may_lack_directory(job("cat list").action, missing.format("list"))
    assert not may_lack_directory(job("cat /srv/list").action, missing.format("/srv/list"))
