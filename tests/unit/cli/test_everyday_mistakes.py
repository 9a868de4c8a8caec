"""After an everyday mistake, a command gives advice that works when it is typed."""

import json
import re
import shlex
import subprocess

import pytest


@pytest.mark.parametrize(
    ("line", "shell", "exit_code"),
    [("false | gzip", "bash", 1), ("false || true", "sh", 0), ("true 'a|b'", "sh", 0)],
)
def test_the_suggested_shell_hides_no_failure(cli, line, shell, exit_code):
    assert cli("job", "create", "dump", "--", line) != 0

    command = shlex.split(re.search("need a shell: (.*)", cli.err)[1])

    assert command[0] == shell
    assert subprocess.run(command, check=False).returncode == exit_code
    assert cli("job", "create", "dump", "--", *command) == 0
    assert "pipefail" not in cli.err


def test_an_override_is_shown_until_it_is_removed(cli, monkeypatch):
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    cli("job", "create", "report", "--schedule", "daily at 02:00", "--", "true")
    cli("job", "edit", "report", "--override-times", "03:00")
    assert "--no-override" not in cli.err

    cli("job", "edit", "report", "--schedule", "daily at 05:00")
    assert "--no-override" in cli.err
    cli("job", "list")
    assert "(override)" in cli.out
    assert "05:00" not in cli.out

    cli("job", "edit", "report", "--no-override")
    cli("job", "list")
    assert "daily at 05:00" in cli.out


def test_stop_with_the_name_of_a_job_leads_to_the_right_command(cli):
    cli("job", "create", "report", "--every", "1h", "--", "true")
    assert cli("stop", "report") != 0

    [advice] = re.findall("`everbell (job .*?)`", cli.err)
    assert cli(*shlex.split(advice)) == 0

    cli("job", "list", "--enabled", "--json")
    assert json.loads(cli.out)["data"] == []


@pytest.mark.parametrize("setting", ["execution.user=nobody", "execution.project_uids=70000"])
@pytest.mark.parametrize("starter", ["user", "root", "service"])
def test_config_check_notes_settings_that_need_root(cli, monkeypatch, tmp_path, setting, starter):
    monkeypatch.setattr("os.geteuid", lambda: 0 if starter == "root" else 1000)
    monkeypatch.setattr("everbell.executors.process.users._has_capabilities", lambda _: False)
    if starter == "service":
        monkeypatch.setattr("everbell.config.service.HOME", tmp_path)

    assert cli("config", "check", "--set", setting) == 0

    assert ("only as root" in cli.err) == (starter == "user")
