"""Imported lines behave as under cron, and importing again loses nothing."""

import importlib.resources
import json
import os
import pwd
import subprocess
from pathlib import Path

import pytest

from everbell.compat.crontab import Source, parse_crontab
from everbell.compat.crontab.files import decoded
from everbell.domain.schedule import parse_schedule
from everbell.executors.notify import mail
from support.machines.fake_machine import PROGRAMS

pytestmark = pytest.mark.slow


def imported(cli, text, *more):
    Path("tab").write_bytes(text if isinstance(text, bytes) else text.encode())
    assert cli("import", "crontab", "tab", "-o", "table", *more) == 0, cli.err
    printed = cli.out + cli.err
    assert cli("job", "list", "--json") == 0
    return {job["name"]: job for job in json.loads(cli.out)["data"]}, printed


def test_a_line_gets_the_settings_of_cron(cli):
    jobs, _ = imported(cli, "# Nightly dump, für alle\n0 1 * * * dump &\n".encode("latin-1"))
    job, me = jobs["nightly-dump"], pwd.getpwuid(os.getuid())
    assert job["delivery"] == "at_most_once"
    assert job["description"] == "Nightly dump, für alle"
    assert job["action"]["umask"] == "022"
    assert job["action"]["keep_background"] is True
    assert job["action"]["env"] == {
        "SHELL": "/bin/sh",
        "PATH": "/usr/bin:/bin",
        "HOME": me.pw_dir,
        "LOGNAME": me.pw_name,
        "USER": me.pw_name,
    }


def test_an_edited_command_keeps_its_job_and_what_was_added(cli):
    imported(cli, "0 1 * * * echo backup --keep 7\n")
    added = ("--name", "db", "--timeout", "1h", "--retries", "2", "--delivery", "at-least-once")
    assert cli("job", "edit", "1", *added) == 0, cli.err
    jobs, printed = imported(cli, "0 1 * * * echo backup --keep 14\n")
    (job,) = jobs.values()
    assert job["name"] == "db"
    assert job["timeout"] == 3600
    assert job["retry"]["max"] == 2
    assert job["delivery"] == "at_least_once"
    assert "db: action.argv: " in printed
    assert job["action"]["argv"][2] == "echo backup --keep 14"


def test_removing_one_of_several_equal_commands_changes_no_other_job(cli):
    lines = [f"0 {hour} * * * tool\n" for hour in (6, 12, 18)]
    before, _ = imported(cli, "".join(lines))
    after, printed = imported(cli, "".join(lines[1:]))
    assert after == before
    assert "`tool` has no line any more" in printed


def test_a_command_that_another_job_runs_gets_a_warning(cli):
    assert cli("job", "create", "old", "--every", "1h", "--", "/bin/sh", "-c", "bill") == 0
    assert "same command as the job `old`" in imported(cli, "@daily bill\n")[1]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32", "cp1252"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_encodings_and_line_endings(encoding, end):
    text = decoded(f"# Café{end}0 1 * * * tool{end}".encode(encoding))
    (entry,) = parse_crontab(text, Source(name="c")).entries
    assert entry.description == "Café"
    assert entry.command == "tool"


@pytest.mark.parametrize(("days", "is_noted"), [("6L", True), ("2-6", True), ("FRIL", False)])
def test_weekday_numbers_of_quartz_get_a_note(days, is_noted):
    notes = parse_schedule(f"0 15 10 ? * {days}", "UTC").lint()
    assert any("Quartz" in note for note in notes) == is_noted


def test_a_user_in_place_of_a_program_gets_a_warning():
    read = parse_crontab("@daily postgres vacuum\n", Source(name="c", users={"postgres"}))
    assert [one.code for one in read.findings if one.line] == ["user_column"]


def test_retries_that_can_not_happen_get_a_note(cli):
    imported(cli, "@daily bill\n")
    assert cli("job", "edit", "bill", "--retries", "2", "-o", "table") == 0
    assert "never retried" in cli.err


def test_mailto_becomes_an_alert_that_follows_the_file(cli):
    Path("sendmail").touch(0o755)
    jobs, _ = imported(cli, "MAILTO=a@example.com,root\n@daily one\nMAILTO=\n@daily two\n")
    (tag,) = jobs["one"]["tags"]
    assert jobs["two"]["tags"] == []
    assert cli("job", "get", tag, "--json") == 0
    action = json.loads(cli.out)["data"]["action"]
    assert action["to"] == ["a@example.com", "root@localhost"]
    assert action["tags"] == [tag]
    assert "output" in action["on"]
    assert imported(cli, "@daily one\n@daily two\n")[0]["one"]["tags"] == []


def test_sendmail_gets_the_message_and_its_error_is_reported(bare_cli, tmp_path):
    program = Path(mail.SENDMAIL)
    program.write_text(f'#!/bin/sh\n(echo "$@"; cat) > {tmp_path}/got\n')
    program.chmod(0o755)
    message = mail.compose("a@example.com", ["b@example.com"], "Hi", ("out", "out"), ("1", 0))
    assert mail.send_locally(message, "a@example.com", ["b@example.com"]) == {}
    assert (
        Path("got").read_bytes().startswith(b"-i -f a@example.com -- b@example.com\nSubject: Hi\n")
    )
    program.write_text("#!/bin/sh\necho queue is full >&2; exit 75\n")
    with pytest.raises(OSError, match="exit code 75 queue is full"):
        mail.send_locally(message, "a@example.com", ["b@example.com"])


def test_watch_leaves_the_command_its_input_and_exit_code(cli):
    Path("tab").write_text("A=1\n# Report\n0 1 * * * cat; echo '5\\%'; exit 3%in\n")
    assert cli("import", "crontab", "tab", "--watch") == 0, cli.err
    printed = cli.out
    assert printed.startswith("A=1\n# Report\n0 1 * * * /")
    assert cli("job", "list", "--json") == 0
    (job,) = json.loads(cli.out)["data"]
    assert job["action"]["kind"] == "external"
    assert job["schedule"] == "0 1 * * *"
    (entry,) = parse_crontab(printed, Source(name="c")).entries
    before, _, command = entry.command.partition(" -- ")
    assert before.endswith(f" ping {job['ping_url']}")
    done = subprocess.run(["sh", "-c", command], input=entry.stdin, capture_output=True, text=True)
    assert done.returncode == 3
    assert done.stdout == "in\n5%\n"
    Path("tab").write_text(printed)
    assert cli("import", "crontab", "tab", "--watch") == 2
    assert "every line reports to Everbell already" in cli.err


def test_a_range_of_weekdays_can_end_on_sunday():
    (entry,) = parse_crontab("0 1 * * sat-sun tool\n", Source(name="c")).entries
    assert entry.schedule == "0 1 * * sat-7"


def test_a_file_that_repeats_an_imported_command_gets_a_note(cli):
    imported(cli, "@daily bill --all\n")
    for name, is_noted in ("invoices", True), ("bill-all", False):
        job = {"name": name, "action": {"kind": "command", "argv": ["bill", "--all"]}}
        Path("jobs.json").write_text(json.dumps({"owner": "shop", "jobs": [job]}))
        assert cli("apply", "-f", "jobs.json", "--plan", "--take-over", "-o", "table") == 8
        assert ("the command runs twice" in cli.err) == is_noted


def test_the_encoding_of_a_command_is_not_guessed():
    (error,) = parse_crontab(decoded(b"0 1 * * * rm caf\xe9\n"), Source(name="c")).errors
    assert error.code == "encoding"


@pytest.mark.parametrize(
    ("dialect", "when", "schedule"),
    [
        ("busybox", "0 1 * * *", "0 1 * * *"),
        ("supercronic", "0 1 * * *", "0 1 * * *"),
        ("supercronic", "5 1 * * * *", "0 5 1 * * * *"),
        ("supercronic", "0 */5 * * * mon-fri *", "0 */5 * * * mon-fri *"),
    ],
)
def test_dialects(dialect, when, schedule):
    (entry,) = parse_crontab(f"{when} date +%F\n", Source(name="c", dialect=dialect)).entries
    assert entry.schedule == schedule
    assert entry.command == "date +%F"


@pytest.mark.parametrize(
    ("text", "section"),
    [
        ("1\t5\tcron.daily\trun-parts /etc/cron.daily", "anacron"),
        ("[Timer]\nOnCalendar=daily", "systemd timers"),
        ("apiVersion: batch/v1\nkind: CronJob", "Kubernetes"),
        ("on:\n  schedule:\n    - cron: '0 1 * * *'", "GitHub Actions"),
        ('{"crons": []}', "Vercel"),
        ("cron:\n- url: /task", "App Engine"),
        ('{"executor_config": {}}', "Dkron"),
        ('{"plugin": "shellplug", "timing": {}}', "Cronicle"),
        ('[job-exec "a"]\nschedule = @hourly', "Ofelia"),
    ],
)
def test_a_file_of_another_scheduler_gets_one_message(text, section):
    (found,) = parse_crontab(text + "\n", Source(name="c")).findings
    assert f'"{section}"' in found.hint
    assert ("import systemd" in found.hint) == (section == "systemd timers")
    guide = Path(__file__).parents[4] / "docs/reference/other-schedulers.md"
    assert f"## {section}\n" in guide.read_text()


def test_a_line_that_is_added_to_a_watched_crontab_gets_its_own_job(cli):
    Path("tab").write_text("0 1 * * * date\n")
    assert cli("import", "crontab", "tab", "--watch") == 0
    jobs, _ = imported(cli, f"{cli.out}0 13 * * * date\n", "--watch")
    assert {job["schedule"] for job in jobs.values()} == {"0 1 * * *", "0 13 * * *"}


def test_a_line_with_only_input_has_no_command(cli):
    jobs, printed = imported(cli, "@daily %text\n@daily date\n", "--skip-bad")
    assert list(jobs) == ["date"]
    assert "tab:1: no command" in printed


def test_a_foreign_file_in_a_directory_is_named(cli):
    Path("tabs").mkdir()
    Path("tabs/good").write_text("@daily root date\n")
    Path("tabs/unit").write_text("[Timer]\n")
    assert cli("import", "crontab", "tabs") == 2
    assert "tabs/unit looks like a systemd unit" in cli.err


def test_a_job_that_runs_the_command_without_a_shell_is_named(cli):
    assert cli("job", "create", "old", "--cron", "@daily", "--", "date", "-u") == 0
    assert "same command as the job `old`" in imported(cli, "@daily date -u\n")[1]


def test_a_job_whose_program_has_an_option_c_is_named(cli):
    assert cli("job", "create", "old", "--cron", "@daily", "--", "wc", "-c", "app.log") == 0

    _, printed = imported(cli, "@daily wc -c app.log\n")

    assert "same command as the job `old`" in printed


def install_cron(root, cron):
    (root / "usr/sbin").mkdir(parents=True)
    (root / "usr/sbin/cron").write_text(PROGRAMS[cron])


def test_taking_over_names_the_jobs_that_stay_with_the_old_path(cli):
    imported(cli, "0 1 * * * true\n0 2 * * * sync\n")
    Path("new").write_text("0 1 * * * true\n")
    assert cli("import", "crontab", "new", "--take-over") == 0
    assert "`sync` is not taken over" in cli.err


def test_watching_never_joins_the_crontabs_of_users(cli):
    Path("cron/crontabs").mkdir(parents=True)
    for user in ("root", "daemon"):
        Path("cron/crontabs", user).write_text("0 1 * * * true\n")
    assert cli("import", "crontab", "cron/crontabs", "--watch") == 2
    assert not cli.out


def test_watching_warns_about_a_line_that_becomes_too_long(cli, cron_root):
    install_cron(cron_root, "debian")
    _, printed = imported(cli, f"0 1 * * * true\n0 1 * * * echo {'x' * 950}\n", "--watch")
    assert "line 2 has a command that is too long" in printed


def test_an_export_omits_days_and_variables_that_busybox_misreads(cli, cron_root):
    imported(cli, "0 1 * * 0 echo a\n0 1 * * 7 echo b\nDB=shop\n0 1 * * * echo c\n")
    install_cron(cron_root, "busybox")
    assert cli("export", "--crontab", "--user", pwd.getpwuid(os.getuid()).pw_name) == 0
    assert [line for line in cli.out.splitlines() if line[:1] == "0"] == ["0 1 * * 0 echo a"]


def test_a_delay_that_outlasts_its_variable_is_named(cli):
    imported(cli, "RANDOM_DELAY=30\n0 1 * * * true\n")
    assert "keeps its jitter" in imported(cli, "RANDOM_DELAY=0\n0 1 * * * true\n")[1]


def test_a_sourced_file_names_only_watching_jobs(cli, tmp_path):
    (tmp_path / "tab").write_text("@daily . /etc/shop.env && dump.sh\n")
    assert cli("import", "crontab", "tab", "--watch") == 0
    assert cli("import", "crontab", "tab") == 0
    cli("job", "list", "-o", "name")
    running, watching = sorted(cli.out.split())
    assert running == "dump.sh"
    assert watching.startswith("etc-shop.env-in-cron-")


def test_a_job_that_is_named_after_a_sourced_file_keeps_its_name(cli, tmp_path):
    (tmp_path / "tab").write_text("@daily . /etc/shop.env && dump.sh\n")
    cli("import", "crontab", "tab")
    cli("job", "edit", "1", "--name", "etc-shop.env")
    assert cli("import", "crontab", "tab") == 0
    cli("job", "list", "-o", "name")
    assert cli.out.split() == ["etc-shop.env"]


def test_a_copied_localtime_with_another_zone_gets_a_warning(cli, tmp_path, monkeypatch):
    tokyo = importlib.resources.files("tzdata") / "zoneinfo/Asia/Tokyo"
    etc = tmp_path / "machine/etc"
    etc.mkdir(parents=True)
    (etc / "localtime").write_bytes(tokyo.read_bytes())
    monkeypatch.setattr("everbell.core.importing.ETC", etc)
    monkeypatch.setattr("everbell.cli.importing.moving.record.ROOT", etc.parent)
    monkeypatch.delenv("TZ", raising=False)
    (tmp_path / "tab").write_text("@daily true\n")
    assert cli("import", "crontab", "tab") == 0
    assert "/etc/localtime has another zone" in cli.err
    assert cli("import", "crontab", "tab", "--tz", "UTC") == 0
    assert "localtime" not in cli.err
