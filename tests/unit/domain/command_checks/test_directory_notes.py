"""Which commands get the warning about their empty directory."""

import shlex

import pytest
from msgspec.structs import replace

from everbell.domain.command_checks.directory_errors import may_lack_directory
from everbell.domain.command_checks.directory_notes import directory_notes
from everbell.domain.jobs.actions import CommandAction, ScriptAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.notes import NoteCode, code_of, joined_notes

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
sh -c 'backup > /dev/null 2>&1; echo done >&2'
sh -c 'backup > "$LOG" 2> ~/errors'
sh -c 'cd /srv && pg_dump shop > shop.sql'
bash -c 'backup > >(logger)'
bash -c 'if [[ $a > b ]]; then sync; fi'
bash -c '[[ -n $a && $a > b ]] && sync'
bash -c 'if (( used > 90 )); then echo $((used > 95)); fi'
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


@pytest.mark.parametrize("redirection", ["> shop.sql", ">>shop.sql", "&> shop.sql", "> ./shop.sql"])
def test_a_relative_output_is_not_kept(redirection):
    [warning] = directory_notes(None, job(f"bash -c 'pg_dump shop {redirection}'"))

    assert "shop.sql` isn't kept" in warning


def test_a_dot_matters_more_than_an_output():
    [warning] = directory_notes(None, job("sh -c 'date > ./log; rsync -a --delete ./ /srv/copy'"))

    assert "your files at `./`" in warning


def test_the_joined_warning_of_two_jobs_keeps_its_code():
    first = job("du .")
    second = replace(first, name="second")

    [joined] = joined_notes(directory_notes(None, first) + directory_notes(None, second))

    assert code_of(joined) == NoteCode.EMPTY_DIRECTORY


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


@pytest.mark.parametrize(
    "line", ["tar czf /backup/a.tgz -C /srv list", "sh -c 'cd /srv && tar czf /backup/a.tgz list'"]
)
def test_the_directory_explains_no_missing_file_of_another_directory(line):
    error = "tar: list: Cannot stat: No such file or directory"

    assert not may_lack_directory(job(line).action, error)


def test_the_directory_explains_a_missing_relative_directory():
    error = "fatal: cannot change to 'app': No such file or directory"

    assert may_lack_directory(job("git -C app pull").action, error)
