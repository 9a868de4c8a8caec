"""Imported lines behave as under cron, and importing again loses nothing.

A job is named after the comment above its line, or else after its command. With `--watch`, cron
still runs the commands: the import prints a crontab whose lines report to Everbell's jobs.
"""

import importlib.resources
import json
import os
import pwd
import subprocess
from pathlib import Path

import pytest

from everbell.cli.messages import EXIT_PENDING, EXIT_USAGE
from everbell.compat.crontab import Source, parse_crontab
from everbell.compat.crontab.files import decoded
from everbell.domain.schedule import parse_schedule
from everbell.executors.notify import mail
from support.machines.fake_machine import PROGRAMS

pytestmark = pytest.mark.slow
SOURCE = Source(name="c")


def jobs_by_name(cli):
    assert cli("job", "list", "--json") == 0
    return {job["name"]: job for job in json.loads(cli.out)["data"]}


def import_crontab(cli, text, *options):
    """Import a text as the file `tab`. Return all jobs by name, and what the import printed."""
    Path("tab").write_bytes(text if isinstance(text, bytes) else text.encode())
    assert cli("import", "crontab", "tab", "-o", "table", *options) == 0, cli.err
    printed = cli.out + cli.err
    return jobs_by_name(cli), printed


def watch_crontab(cli, text):
    """Import a text as the file `tab` with `--watch`, and return the new crontab."""
    Path("tab").write_text(text)
    assert cli("import", "crontab", "tab", "--watch") == 0, cli.err
    return cli.out


def install_cron(root, cron):
    (root / "usr/sbin").mkdir(parents=True)
    (root / "usr/sbin/cron").write_text(PROGRAMS[cron])


# --- reading a crontab ----------------------------------------------------------------------------


def test_a_line_gets_the_settings_of_cron(cli):
    me = pwd.getpwuid(os.getuid())
    crontab = "# Nightly dump, für alle\n0 1 * * * dump &\n".encode("latin-1")

    jobs, _ = import_crontab(cli, crontab)

    job = jobs["nightly-dump"]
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


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32", "cp1252"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_common_encodings_and_line_endings_are_read(encoding, end):
    content = f"# Café{end}0 1 * * * tool{end}".encode(encoding)

    [entry] = parse_crontab(decoded(content), SOURCE).entries

    assert entry.description == "Café"
    assert entry.command == "tool"


def test_the_encoding_of_a_command_is_not_guessed():
    [error] = parse_crontab(decoded(b"0 1 * * * rm caf\xe9\n"), SOURCE).errors

    assert error.code == "encoding"


@pytest.mark.parametrize(("days", "is_noted"), [("6L", True), ("2-6", True), ("FRIL", False)])
def test_weekday_numbers_of_quartz_get_a_note(days, is_noted):
    notes = parse_schedule(f"0 15 10 ? * {days}", "UTC").lint()

    mentions_quartz = any("Quartz" in note for note in notes)
    assert mentions_quartz == is_noted


def test_a_range_of_weekdays_can_end_on_sunday():
    [entry] = parse_crontab("0 1 * * sat-sun tool\n", SOURCE).entries

    assert entry.schedule == "0 1 * * sat-7"


def test_a_line_with_only_input_has_no_command(cli):
    jobs, printed = import_crontab(cli, "@daily %text\n@daily date\n", "--skip-bad")

    assert list(jobs) == ["date"]
    assert "tab:1: no command" in printed


@pytest.mark.parametrize(
    ("dialect", "when", "schedule"),
    [
        ("busybox", "0 1 * * *", "0 1 * * *"),
        ("supercronic", "0 1 * * *", "0 1 * * *"),
        pytest.param("supercronic", "5 1 * * * *", "0 5 1 * * * *", id="sixth field is the year"),
        ("supercronic", "0 */5 * * * mon-fri *", "0 */5 * * * mon-fri *"),
    ],
)
def test_other_dialects_have_their_own_fields_and_keep_a_percent_sign(dialect, when, schedule):
    [entry] = parse_crontab(f"{when} date +%F\n", Source(name="c", dialect=dialect)).entries

    assert entry.schedule == schedule
    assert entry.command == "date +%F"


def test_a_foreign_file_in_a_directory_is_named(cli):
    Path("tabs").mkdir()
    Path("tabs/good").write_text("@daily root date\n")
    Path("tabs/unit").write_text("[Timer]\n")

    assert cli("import", "crontab", "tabs") == EXIT_USAGE
    assert "tabs/unit:1: is not a crontab line" in cli.err


def test_a_copied_localtime_with_another_zone_gets_a_warning(cli, tmp_path, monkeypatch):
    tokyo = importlib.resources.files("tzdata") / "zoneinfo/Asia/Tokyo"
    etc = tmp_path / "machine/etc"
    etc.mkdir(parents=True)
    (etc / "localtime").write_bytes(tokyo.read_bytes())
    monkeypatch.setattr("everbell.core.importing.ETC", etc)
    monkeypatch.setattr("everbell.importing.record.ROOT", etc.parent)
    monkeypatch.delenv("TZ", raising=False)
    Path("tab").write_text("@daily true\n")

    assert cli("import", "crontab", "tab") == 0
    assert "/etc/localtime has another zone" in cli.err

    # With an explicit zone, the machine's zone doesn't matter.
    assert cli("import", "crontab", "tab", "--tz", "UTC") == 0
    assert "localtime" not in cli.err


# --- changes after an import ----------------------------------------------------------------------


def test_an_edited_command_keeps_its_job_and_what_was_added(cli):
    import_crontab(cli, "0 1 * * * echo backup --keep 7\n")
    added = ("--name", "db", "--timeout", "1h", "--retries", "2", "--delivery", "at-least-once")
    assert cli("job", "edit", "1", *added) == 0, cli.err

    jobs, printed = import_crontab(cli, "0 1 * * * echo backup --keep 14\n")

    [job] = jobs.values()
    assert job["name"] == "db"
    assert job["timeout"] == 3600
    assert job["retry"]["max"] == 2
    assert job["delivery"] == "at_least_once"
    assert "db: action.argv: " in printed
    assert job["action"]["argv"][2] == "echo backup --keep 14"


def test_removing_one_of_several_equal_commands_changes_no_other_job(cli):
    before, _ = import_crontab(cli, "0 6 * * * tool\n0 12 * * * tool\n0 18 * * * tool\n")

    after, printed = import_crontab(cli, "0 12 * * * tool\n0 18 * * * tool\n", "--yes")

    assert not after.pop("tool")["enabled"]
    assert after == {name: job for name, job in before.items() if name != "tool"}
    assert "`tool` has no line any more" in printed


def test_retries_of_a_job_that_runs_at_most_once_get_a_note(cli):
    import_crontab(cli, "@daily bill\n")

    assert cli("job", "edit", "bill", "--retries", "2", "-o", "table") == 0
    assert "never retried" in cli.err


def test_a_job_that_keeps_its_jitter_after_random_delay_is_set_to_zero_is_named(cli):
    import_crontab(cli, "RANDOM_DELAY=30\n0 1 * * * true\n")

    _, printed = import_crontab(cli, "RANDOM_DELAY=0\n0 1 * * * true\n")

    assert "keeps its jitter" in printed


def test_a_job_that_is_named_after_a_sourced_file_keeps_its_name(cli):
    Path("tab").write_text("@daily . /etc/shop.env && dump.sh\n")
    cli("import", "crontab", "tab")
    cli("job", "edit", "1", "--name", "etc-shop.env")  # the import has named it `dump.sh`

    assert cli("import", "crontab", "tab") == 0

    cli("job", "list", "-o", "name")
    assert cli.out.split() == ["etc-shop.env"]


def test_an_export_omits_days_and_variables_that_busybox_misreads(cli, cron_root):
    # Job b has Sunday as day 7, and job c has a variable.
    import_crontab(cli, "0 1 * * 0 echo a\n0 1 * * 7 echo b\nDB=shop\n0 1 * * * echo c\n")
    install_cron(cron_root, "busybox")

    assert cli("export", "--crontab", "--user", pwd.getpwuid(os.getuid()).pw_name) == 0

    job_lines = [line for line in cli.out.splitlines() if line.startswith("0")]
    assert job_lines == ["0 1 * * 0 echo a"]


# --- commands that would run twice ----------------------------------------------------------------


@pytest.mark.parametrize(
    ("existing", "command"),
    [
        pytest.param("--every 1h -- /bin/sh -c bill", "bill", id="in a shell"),
        pytest.param("--cron @daily -- date -u", "date -u", id="without a shell"),
        pytest.param("--cron @daily -- wc -c app.log", "wc -c app.log", id="-c, but not a shell"),
    ],
)
def test_importing_a_command_that_another_job_runs_gets_a_warning(cli, existing, command):
    assert cli("job", "create", "old", *existing.split()) == 0

    _, printed = import_crontab(cli, f"@daily {command}\n")

    assert "same command as the job `old`" in printed


@pytest.mark.parametrize(
    ("name", "warns"),
    [
        pytest.param("invoices", True, id="another name adds a second job"),
        pytest.param("bill-all", False, id="the same name takes the imported job over"),
    ],
)
def test_applying_a_job_with_an_imported_command_warns_if_both_would_run(cli, name, warns):
    import_crontab(cli, "@daily bill --all\n")
    job = {"name": name, "action": {"kind": "command", "argv": ["bill", "--all"]}}
    Path("jobs.json").write_text(json.dumps({"owner": "shop", "jobs": [job]}))

    assert cli("apply", "-f", "jobs.json", "--plan", "--take-over", "-o", "table") == EXIT_PENDING
    assert ("the command runs twice" in cli.err) == warns


# --- mail -----------------------------------------------------------------------------------------


def test_mailto_becomes_an_alert_that_follows_the_file(cli):
    Path("sendmail").touch(0o755)

    # Only the job below the addresses gets a tag, which is also the name of the alert.
    jobs, _ = import_crontab(cli, "MAILTO=a@example.com,root\n@daily one\nMAILTO=\n@daily two\n")
    [tag] = jobs["one"]["tags"]
    assert jobs["two"]["tags"] == []

    # The alert mails the output of the jobs with that tag.
    assert cli("job", "get", tag, "--json") == 0
    alert = json.loads(cli.out)["data"]["action"]
    assert alert["to"] == ["a@example.com", "root@localhost"]
    assert alert["tags"] == [tag]
    assert "output" in alert["on"]

    # With an empty MAILTO, the next import removes the tag.
    jobs, _ = import_crontab(cli, "MAILTO=\n@daily one\n@daily two\n")
    assert jobs["one"]["tags"] == []


def alert_of(cli, job):
    [tag] = job["tags"]
    assert cli("job", "get", tag, "--json") == 0
    return json.loads(cli.out)["data"]["action"]


@pytest.mark.parametrize(("flag", "events"), [("", {"output"}), ("-n", {"failure"})])
def test_without_mailto_the_user_of_a_line_gets_its_mail(cli, flag, events):
    Path("sendmail").touch(0o755)

    jobs, _ = import_crontab(cli, f"@daily daemon {flag} one\n", "--system")

    alert = alert_of(cli, jobs["one"])
    assert alert["to"] == ["daemon@localhost"]
    assert set(alert["on"]) == events


def test_a_user_gets_no_mail_through_the_server_of_another_machine(cli, monkeypatch):
    Path("sendmail").touch(0o755)
    monkeypatch.setenv("EVERBELL_NOTIFICATIONS_SMTP_HOST", "mail.invalid")

    jobs, _ = import_crontab(cli, "@daily one\n")

    assert jobs["one"]["tags"] == []


def test_a_second_import_starts_no_mail_for_a_job_that_has_run_without(cli):
    import_crontab(cli, "@daily one\n")
    Path("sendmail").touch(0o755)

    jobs, _ = import_crontab(cli, "@daily one\n@daily two\n")

    assert jobs["one"]["tags"] == []
    assert alert_of(cli, jobs["two"])


def test_a_second_import_keeps_the_mail_to_a_user(cli):
    Path("sendmail").touch(0o755)
    import_crontab(cli, "@daily one\n")

    jobs, _ = import_crontab(cli, "@hourly one\n")

    assert alert_of(cli, jobs["one"])


def send_through_sendmail(monkeypatch, script):
    """Send a mail from a to b, with a shell script in place of `sendmail`."""
    monkeypatch.setattr(mail, "_can_gain_privileges", lambda: True)  # or it tries port 25 first
    program = Path(mail.SENDMAIL)  # `bare_cli` has moved it into the test's directory
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    message = mail.compose("a@example.com", ["b@example.com"], "Hi", ("out", "out"), ("1", 0))
    return mail.send_locally(message, "a@example.com", ["b@example.com"])


def test_sendmail_gets_the_addresses_and_the_message(bare_cli, tmp_path, monkeypatch):
    refused = send_through_sendmail(monkeypatch, f'(echo "$@"; cat) > {tmp_path}/got')

    assert refused == {}
    received = Path("got").read_bytes()
    assert received.startswith(b"-i -f a@example.com -- b@example.com\nSubject: Hi\n")


def test_an_error_of_sendmail_is_reported(bare_cli, monkeypatch):
    with pytest.raises(OSError, match="exit code 75 queue is full"):
        send_through_sendmail(monkeypatch, "echo queue is full >&2; exit 75")


# --- watching cron --------------------------------------------------------------------------------

# To cron, `\%` is a percent sign, and the text after a plain `%` is the command's input.
# So this command prints its input "in", then "5%", and exits with 3.
REPORT_CRONTAB = "A=1\n# Report\n0 1 * * * cat; echo '5\\%'; exit 3%in\n"


def test_a_watched_line_pings_an_external_job_with_its_schedule(cli):
    new_crontab = watch_crontab(cli, REPORT_CRONTAB)

    [job] = jobs_by_name(cli).values()
    assert job["action"]["kind"] == "external"
    assert job["schedule"] == "0 1 * * *"

    assert new_crontab.startswith("A=1\n# Report\n0 1 * * * /")  # the wrapper has a full path
    [entry] = parse_crontab(new_crontab, SOURCE).entries
    wrapper, _, _ = entry.command.partition(" -- ")
    assert wrapper.endswith(f" ping {job['ping_url']}")


def test_a_watched_command_keeps_its_input_output_and_exit_code(cli):
    new_crontab = watch_crontab(cli, REPORT_CRONTAB)
    [entry] = parse_crontab(new_crontab, SOURCE).entries
    _, _, command = entry.command.partition(" -- ")

    done = subprocess.run(["sh", "-c", command], input=entry.stdin, capture_output=True, text=True)

    assert done.returncode == 3
    assert done.stdout == "in\n5%\n"


def test_a_crontab_is_not_watched_twice(cli):
    new_crontab = watch_crontab(cli, REPORT_CRONTAB)
    Path("tab").write_text(new_crontab)

    assert cli("import", "crontab", "tab", "--watch") == EXIT_USAGE
    assert "every line reports to Everbell already" in cli.err


def test_a_line_that_is_added_to_a_watched_crontab_gets_its_own_job(cli):
    new_crontab = watch_crontab(cli, "0 1 * * * date\n")

    jobs, _ = import_crontab(cli, f"{new_crontab}0 13 * * * date\n", "--watch")

    schedules = {job["schedule"] for job in jobs.values()}
    assert schedules == {"0 1 * * *", "0 13 * * *"}


def test_watching_never_joins_the_crontabs_of_users(cli):
    Path("cron/crontabs").mkdir(parents=True)
    for user in ("root", "daemon"):
        Path("cron/crontabs", user).write_text("0 1 * * * true\n")

    assert cli("import", "crontab", "cron/crontabs", "--watch") == EXIT_USAGE
    assert not cli.out


def test_a_line_that_a_ping_would_make_too_long_is_not_watched(cli):
    long_line = f"0 1 * * * echo {'x' * 950}\n"

    new_crontab = watch_crontab(cli, f"0 1 * * * true\n{long_line}")

    assert "line 2 isn't watched" in cli.err
    assert new_crontab.endswith(f"\n{long_line}")
    assert len(jobs_by_name(cli)) == 1


def test_nothing_is_watched_if_each_line_would_become_too_long(cli):
    Path("tab").write_text(f"0 1 * * * echo {'x' * 950}\n")

    assert cli("import", "crontab", "tab", "--watch") == EXIT_USAGE
    assert "too long for cron" in cli.err


def test_a_job_is_named_after_its_program_but_a_watching_job_after_the_sourced_file(cli):
    watch_crontab(cli, "@daily . /etc/shop.env && dump.sh\n")

    assert cli("import", "crontab", "tab") == 0  # the same file, without `--watch`

    cli("job", "list", "-o", "name")
    running_job, watching_job = sorted(cli.out.split())
    assert running_job == "dump.sh"
    assert watching_job.startswith("etc-shop.env-in-cron-")
