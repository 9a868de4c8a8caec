"""`import crontab`, `export` and `apply`, on the store of a directory."""

import io
import json
import os
import pwd
import re
import shutil
import socket
import subprocess
import sys
import tomllib

import pytest
import yaml
from hypothesis import example, given
from hypothesis import strategies as st

from everbell.compat.crontab import Choices, Source, crontab_text, job_bodies, parse_crontab
from everbell.config.toml import jobs_file

pytestmark = pytest.mark.slow

MINE = """\
MAILTO=ops@example.com
PATH=/usr/bin:/bin
# Every night
30 2 * * * backup --all > /dev/null

0 9 * * 1-5 mail -s report ops%Good morning%100\\%
"""
FILE = """\
owner = "shop"

[[jobs]]
name = "nightly"
schedule = "0 2 * * *"
action = { kind = "command", argv = ["true"] }

[[jobs]]
name = "hourly"
schedule = "@hourly"
action = { kind = "command", argv = ["true"] }
"""


@pytest.fixture
def here(cli, tmp_path):
    (tmp_path / "mine").write_text(MINE)
    (tmp_path / "jobs.toml").write_text(FILE)
    return tmp_path


def owner(user, path):
    return f"crontab:{socket.gethostname()}:{user}:{path}"


def jobs(cli):
    assert cli("job", "list", "--json") == 0
    return {job["name"]: job for job in json.loads(cli.out)["data"]}


def test_a_crontab_is_imported_once(bare_cli, here):
    args = ("import", "crontab", "mine", "--tz", "Europe/Stockholm", "-o", "table")
    assert bare_cli(*args, "--dry-run") == 0
    assert "plan: 2 added, 0 changed, 0 removed, 0 unchanged" in bare_cli.out
    assert "note: cron mails the output to ops@example.com" in bare_cli.err
    assert jobs(bare_cli) == {}
    assert bare_cli(*args) == 0
    stored = jobs(bare_cli)
    assert set(stored) == {"every-night", "mail-s-report-ops"}
    backup = stored["every-night"]
    assert backup["schedule"] == "30 2 * * *"
    assert backup["timezone"] == "Europe/Stockholm"
    assert backup["description"] == "Every night"
    assert backup["owner"] == owner("", here / "mine")
    assert backup["action"]["argv"] == ["/bin/sh", "-c", "backup --all > /dev/null"]
    assert (
        backup["action"]["env"].items() >= {"MAILTO": "ops@example.com", "SHELL": "/bin/sh"}.items()
    )
    assert bare_cli(*args) == 0
    assert "0 added, 0 changed, 0 removed, 2 unchanged" in bare_cli.out
    assert jobs(bare_cli) == stored


def test_lines_run_in_the_home_directory_as_with_cron(bare_cli, here):
    system = "0 1 * * * nobody one\n0 2 * * * root two\nHOME=/srv\n0 3 * * * root three\n"
    (here / "system").write_text(system)
    assert bare_cli("import", "crontab", "mine", "-o", "table") == 0
    assert bare_cli("import", "crontab", "system", "--system", "-o", "table") == 0
    found = {
        name: job["action"]["cwd"] for name, job in jobs(bare_cli).items() if job["action"]["cwd"]
    }
    mine = pwd.getpwuid(os.getuid()).pw_dir
    assert found == {
        "every-night": mine,
        "mail-s-report-ops": mine,
        "one": "~",  # nobody's home doesn't exist
        "two": pwd.getpwnam("root").pw_dir,
        "three": "/srv",
    }


def test_the_home_directory_is_that_of_the_user_of_the_crontab(bare_cli, here, monkeypatch):
    monkeypatch.setattr("everbell.compat.crontab.files.user_of", lambda _: "daemon")
    assert bare_cli("import", "crontab", "mine") == 0
    assert jobs(bare_cli)["every-night"]["action"]["cwd"] == pwd.getpwnam("daemon").pw_dir


def test_an_edited_line_changes_its_job_and_prune_removes_jobs_of_deleted_lines(bare_cli, here):
    args = ("import", "crontab", "mine", "--no-notes", "-o", "table")
    bare_cli(*args)
    (here / "mine").write_text(
        "PATH=/usr/bin:/bin\n# Every night\n30 4 * * * backup --all > /dev/null\n"
    )
    assert bare_cli(*args, "--keep") == 0
    assert "0 added, 2 changed, 0 removed, 0 unchanged" in bare_cli.out
    assert bare_cli(*args, "--prune", "--dry-run") == 0
    assert "remove\tmail-s-report-ops\t" in bare_cli.out
    assert bare_cli(*args, "--prune") == 2
    assert "- default/mail-s-report-ops" in bare_cli.err
    assert bare_cli(*args, "--prune", "--yes") == 0
    assert set(jobs(bare_cli)) == {"every-night"}


def test_crontabs_of_two_users_do_not_touch_each_other(bare_cli, here, monkeypatch):
    def import_(user, text, *more):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
        assert (
            bare_cli("import", "crontab", "-", "--user", user, "--as-node", *more, "-o", "table")
            == 0
        )

    import_("nobody", "0 1 * * * /srv/one/backup.sh\n")
    import_("daemon", "0 2 * * * /srv/two/backup.sh\n")
    assert "this one is named `backup.sh-daemon`" in bare_cli.err
    both = jobs(bare_cli)
    assert {name: job["owner"] for name, job in both.items()} == {
        "backup.sh": owner("nobody", "stdin"),
        "backup.sh-daemon": owner("daemon", "stdin"),
    }
    import_("daemon", "0 2 * * * /srv/two/backup.sh\n", "--prune")
    assert "0 added, 0 changed, 0 removed, 1 unchanged" in bare_cli.out
    import_("daemon", "0 3 * * * other\n", "--prune", "--yes")
    assert set(jobs(bare_cli)) == {"backup.sh", "other"}


def test_what_an_earlier_version_imported_is_not_imported_twice(bare_cli, here):
    args = ("import", "crontab", "mine", "--no-notes", "-o", "table")
    assert bare_cli(*args) == 0
    found = list(jobs(bare_cli).values())
    (here / "old.json").write_text(json.dumps({
        "owner": "crontab:mine",
        "jobs": [{"name": one["name"], "schedule": one["schedule"], "action": one["action"]}
                 for one in found],
    }))  # fmt: skip
    for one in found:
        assert bare_cli("job", "delete", one["name"], "--yes") == 0
    assert bare_cli("apply", "-f", "old.json") == 0
    assert bare_cli(*args) == 0
    assert {one["owner"] for one in jobs(bare_cli).values()} == {owner("", here / "mine")}
    assert len(jobs(bare_cli)) == len(found)


def test_a_crontab_with_a_long_path_is_imported(bare_cli, here):
    path = (here / "mine").rename(here / ("x" * 220))
    assert bare_cli("import", "crontab", str(path)) == 0, bare_cli.err
    assert len(jobs(bare_cli)) == 2


def test_one_file_has_one_owner_whatever_its_path_is_typed_as(bare_cli, here):
    (here / "sub").mkdir()
    for path in ("mine", "./mine", "sub/../mine", str(here / "mine")):
        assert bare_cli("import", "crontab", path, "-o", "table") == 0, bare_cli.err
    assert "2 unchanged" in bare_cli.out
    assert {one["owner"] for one in jobs(bare_cli).values()} == {owner("", here / "mine")}


def test_a_moved_crontab_keeps_its_jobs_and_a_copy_does_not_run_twice(bare_cli, here):
    assert bare_cli("import", "crontab", "mine", "-o", "table") == 0
    first = jobs(bare_cli)
    (here / "mine").rename(here / "moved")
    assert bare_cli("import", "crontab", "moved", "--no-notes") == 6
    imported = "`every-night` and 1 other job were imported from the same crontab as"
    assert f"{imported} {owner('', here / 'mine')}" in bare_cli.err
    assert "add --take-over; to run both copies, add --no-take-over" in bare_cli.err
    assert bare_cli("import", "crontab", "moved", "--take-over", "-o", "table") == 0
    assert "0 added, 2 changed" in bare_cli.out
    moved = jobs(bare_cli)
    assert {one["owner"] for one in moved.values()} == {owner("", here / "moved")}
    assert {one["id"] for one in moved.values()} == {one["id"] for one in first.values()}
    (here / "copy").write_text(MINE)
    for _ in range(2):
        assert bare_cli("import", "crontab", "copy", "--no-take-over", "-o", "table") == 0
    assert "2 unchanged" in bare_cli.out
    assert len(jobs(bare_cli)) == 4


def test_an_empty_crontab_removes_no_jobs_but_a_comment_does(bare_cli, here, monkeypatch):
    def prune(text):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
        return bare_cli("import", "crontab", "-", "--prune", "--yes", "-o", "table")

    assert prune(MINE) == 0
    assert prune("\n") == 2
    assert "stdin is empty: did the command before it fail?" in bare_cli.err
    assert len(jobs(bare_cli)) == 2
    assert prune("# none\n") == 0
    assert jobs(bare_cli) == {}


def test_the_next_run_is_shown_however_far_away(bare_cli, here):
    (here / "rare").write_text("0 4 29 2 * leap\n")
    assert bare_cli("import", "crontab", "rare", "--dry-run", "--tz", "UTC", "-o", "table") == 0
    assert re.search(r"^add\tleap\t0 4 29 2 \*\t\d{4}-02-29T04:00:00Z$", bare_cli.out, re.MULTILINE)


def test_standard_input_of_a_command_arrives_as_cron_gives_it():
    (body,) = job_bodies(
        parse_crontab(
            "SHELL=/bin/sh\n0 9 * * * printf '\\%s.' 'a b'; cat%x%100\\%\n", Source(name="c")
        ),
        Choices(),
    )
    done = subprocess.run(body["action"]["argv"], capture_output=True, text=True)
    assert done.stdout == "a b.x\n100%\n"


def test_bad_lines_stop_the_import_unless_they_are_to_be_skipped(bare_cli, here):
    (here / "bad").write_text("0 1 * * * good\n0 24 * * * bad\n")
    assert bare_cli("import", "crontab", "bad", "--no-notes") == 2
    lines = bare_cli.err.splitlines()
    assert lines[0].startswith("error: bad:2: ")
    assert lines[1:3] == ["  0 24 * * * bad", "    ^"]
    assert "add --skip-bad" in lines[-1]
    assert jobs(bare_cli) == {}
    assert bare_cli("import", "crontab", "bad", "--skip-bad") == 0
    assert set(jobs(bare_cli)) == {"good"}


def test_a_line_with_a_typo_is_not_pruned(bare_cli, here):
    (here / "typo").write_text("0 1 * * * good\n45 3 * * * other\n")
    assert bare_cli("import", "crontab", "typo") == 0
    (here / "typo").write_text("0 1 * * * good\n65 3 * * * other\n")
    assert bare_cli("import", "crontab", "typo", "--skip-bad", "--prune", "--yes") == 0
    assert "no job is removed" in bare_cli.err
    assert set(jobs(bare_cli)) == {"good", "other"}


def test_a_directory_is_read_as_etc_cron_d(bare_cli, here):
    folder = here / "cron.d"
    folder.mkdir()
    (folder / "tool").write_text("0 1 * * * nobody /usr/bin/clean\n")
    (folder / "other").write_text("0 1 * * * nobody /usr/bin/clean\n")
    (folder / "tool.dpkg-old").write_text("0 1 * * * nobody gone\n")
    assert (
        bare_cli("import", "crontab", "cron.d", "--as-node", "--overlap", "allow", "-o", "table")
        == 0
    )
    assert "note: tool.dpkg-old is skipped" in bare_cli.err
    stored = jobs(bare_cli)
    assert set(stored) == {"tool-clean", "other-clean"}
    assert stored["tool-clean"]["action"]["user"] is None
    assert stored["tool-clean"]["overlap"] == "allow"
    # A file of such a directory is a system crontab too, with names as before.
    assert bare_cli("import", "crontab", "cron.d/tool", "--as-node", "--dry-run") == 6
    assert f"the same crontab as {owner('', folder)}" in bare_cli.err
    again = ("import", "crontab", "cron.d/tool", "--as-node", "--take-over")
    assert bare_cli(*again) == 0
    assert jobs(bare_cli)["tool-clean"]["owner"] == owner("", folder / "tool")


def test_an_unknown_user_is_reported_with_the_line(bare_cli, here):
    (here / "s").write_text("# x\n0 1 * * * no-such-user-1 tool\n")
    assert bare_cli("import", "crontab", "s", "--system") == 2
    assert "s:2: " in bare_cli.err
    assert "no user 'no-such-user-1'" in bare_cli.err
    assert jobs(bare_cli) == {}


@pytest.mark.parametrize("text", ["", "# nothing\n"])
def test_a_crontab_without_lines_is_refused(bare_cli, here, text):
    (here / "empty").write_text(text)
    assert bare_cli("import", "crontab", "empty") == 2
    assert "has no lines to import" in bare_cli.err


def test_a_line_for_the_boot_becomes_a_tag(bare_cli, here):
    (here / "boot").write_text("@reboot warm-up\n")
    assert bare_cli("import", "crontab", "boot") == 0
    assert bare_cli("job", "edit", "warm-up", "--tag", "@reboot", "--tag", "cache") == 0
    assert bare_cli("import", "crontab", "boot") == 0
    job = jobs(bare_cli)["warm-up"]
    assert job["schedule"] is None
    assert job["tags"] == ["@reboot", "cache"]
    (here / "boot").write_text("@daily warm-up\n")
    assert bare_cli("import", "crontab", "boot") == 0
    job = jobs(bare_cli)["warm-up"]
    assert job["schedule"] == "@daily"
    assert job["tags"] == ["cache"]


def test_a_missing_file_is_reported(bare_cli, here):
    for args in (("import", "crontab", "none"), ("apply", "-f", "none.toml")):
        assert bare_cli(*args) == 2
        assert "error: can't read none" in bare_cli.err


# --- apply and export ----------------------------------------------------------------------------


def test_apply_plans_does_and_is_done(bare_cli, here):
    args = ("apply", "-f", "jobs.toml", "-o", "table")
    assert bare_cli(*args, "--plan") == 8
    assert "+ default/nightly" in bare_cli.out
    assert "plan: 2 added, 0 changed, 0 removed, 0 unchanged" in bare_cli.out
    assert jobs(bare_cli) == {}
    assert bare_cli(*args) == 0
    assert "2 added" in bare_cli.out
    assert bare_cli(*args, "--plan") == 0
    assert bare_cli.out == "plan: 0 added, 0 changed, 0 removed, 2 unchanged\n"


def test_a_plan_shows_fields_fire_times_and_load(bare_cli, here):
    bare_cli("apply", "-f", "jobs.toml")
    edited = FILE.replace("0 2 * * *", "CRON_TZ=Asia/Tokyo 0 4 * * *").split("[[jobs]]")
    (here / "jobs.toml").write_text("[[jobs]]".join(edited[:2]))
    assert bare_cli("apply", "-f", "jobs.toml", "--plan", "--days", "3", "-o", "table") == 8
    assert '    schedule: "0 2 * * *" -> "CRON_TZ=Asia/Tokyo 0 4 * * *"' in bare_cli.out
    assert "3 removed, 3 new, 0 kept" in bare_cli.out
    assert "- default/hourly" in bare_cli.out
    assert "72 removed, 0 new, 0 kept" in bare_cli.out
    assert "starts per hour 1.04 -> 0.04, busiest minute" in bare_cli.out
    assert bare_cli("apply", "-f", "jobs.toml", "--no-prune", "--json") == 0
    assert json.loads(bare_cli.out)["data"]["removed"] == 0
    assert set(jobs(bare_cli)) == {"nightly", "hourly"}


@pytest.mark.parametrize("form", ["toml", "yaml", "json"])
def test_what_is_exported_applies_to_nothing(bare_cli, here, form, monkeypatch):
    bare_cli("import", "crontab", "mine")
    bare_cli("apply", "-f", "jobs.toml")
    data = '{"a": "\\u007f\\n\\"", "b": [1.5, true, {}]}'
    when = ("--every", "10m", "--start-at", "2030-01-01T00:00:00Z", "--disabled")
    bare_cli("job", "create", "rich", *when, "--data", data, "--", "printf", "%s\t\\", "'")
    stored = jobs(bare_cli)
    assert len(stored) == 5
    assert bare_cli("export", "--format", form) == 0
    (here / f"all.{form}").write_text(bare_cli.out)
    assert bare_cli("apply", "-f", f"all.{form}", "--plan") == 0, bare_cli.out
    assert bare_cli("export", "--owner", "shop", "--project", "default", "--format", form) == 0
    text = bare_cli.out
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
    assert bare_cli("apply", "-f", "-", "--plan") == 0
    assert jobs(bare_cli) == stored


@pytest.mark.parametrize("name", ["jobs.yaml", "jobs.json", "jobs.toml"])
def test_an_export_can_be_applied_whatever_the_file_is_named(bare_cli, here, name):
    for jobs_now in (0, 1):
        assert bare_cli("export") == 0
        (here / name).write_text(bare_cli.out)
        assert bare_cli("apply", "-f", name, "-o", "table") == 0, bare_cli.err
        assert f"{jobs_now} unchanged" in bare_cli.out
        bare_cli("job", "create", "x", "--every", "1h", "--", "true")


def test_a_fresh_store_gets_what_was_exported(bare_cli, here, tmp_path, monkeypatch):
    bare_cli("apply", "-f", "jobs.toml")
    bare_cli("export")
    other = tmp_path / "other"
    other.mkdir()
    (other / "all.toml").write_text(bare_cli.out)
    monkeypatch.chdir(other)
    bare_cli("init")
    assert bare_cli("apply", "-f", "all.toml") == 0
    assert set(jobs(bare_cli)) == {"nightly", "hourly"}


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("a.toml", "jobs = [", "not TOML"),
        ("a.yaml", "jobs: [\n - *x", "a.yaml, line 2: not YAML"),
        ("a.json", "{", "not JSON"),
        ("a.txt", "x", "contains no jobs"),
        ("a.toml", "job = []", "did you mean `jobs`?"),
        ("a.yaml", "jobs: 3", "`jobs` must be a list"),
        ("a.yaml", "5", "contains no jobs"),
        ("a.toml", "owner = 3\njobs = []", "line 1: `owner` must be text"),
        ("a.yaml", "jobs:\n- name: x", "a.yaml, line 2: job `x`"),
        ("a.yaml", "jobs:\n- 3", "a.yaml, line 2: job 1"),
        ("a.toml", FILE.replace("0 2 *", "0 24 *"), "a.toml, line 5: job `nightly`"),
    ],
)
def test_a_bad_file_is_reported_with_the_position(bare_cli, here, name, text, expected):
    (here / name).write_text(text)
    assert bare_cli("apply", "-f", name) == 2
    assert expected in bare_cli.err
    assert jobs(bare_cli) == {}


def test_each_problem_of_a_file_has_its_own_line_and_hint(bare_cli, here):
    bad = FILE.replace("0 2 *", "0 25 *").replace("@hourly", "@hourlyy")
    (here / "bad.toml").write_text(bad)
    assert bare_cli("apply", "-f", "bad.toml") == 2
    assert bare_cli.err.splitlines() == [
        "error: 2 problems; nothing was changed",
        "  bad.toml, line 5: job `nightly`: schedule: the hour field has 25 (at position 2)",
        "    use 0 to 23",
        (
            "  bad.toml, line 10: job `hourly`: schedule: unknown descriptor '@hourlyy'"
            " (at position 0)"
        ),
        "    did you mean @hourly?",
    ]


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ("[[jobs]]\n[jobs.action]\n[jobs.action]\n", "begin each job with [[jobs]]"),
        ("owner = my shop\n", "text needs quotes"),
        ("owner\n", "see https://toml.io"),
    ],
)
def test_the_hint_fits_the_error_in_toml(bare_cli, here, text, hint):
    (here / "bad.toml").write_text(text)
    assert bare_cli("apply", "-f", "bad.toml") == 2
    assert f"hint: {hint}" in bare_cli.err


def test_apply_without_a_terminal_removes_nothing_without_confirmation(bare_cli, here):
    assert bare_cli("apply", "-f", "jobs.toml") == 0
    (here / "none.toml").write_text('owner = "shop"\njobs = []\n')
    assert bare_cli("apply", "-f", "none.toml") == 2
    removal = "Stop 2 jobs now, and delete with all runs in 7 days?"
    assert bare_cli.err.splitlines() == [
        "- default/nightly",
        "- default/hourly",
        f"error: confirmation needed, but this is not a terminal: {removal}",
        "hint: add --yes",
    ]
    assert set(jobs(bare_cli)) == {"nightly", "hourly"}
    assert bare_cli("apply", "-f", "none.toml", "--yes") == 0
    assert jobs(bare_cli) == {}


def test_prune_needs_an_owner(bare_cli, here):
    (here / "a.yaml").write_text("jobs: []")
    assert bare_cli("apply", "-f", "a.yaml", "--prune") == 2
    assert "--prune needs an owner" in bare_cli.err


def test_export_as_crontab_names_what_cron_can_not_do(bare_cli, here):
    bare_cli("import", "crontab", "mine", "--tz", "Europe/Stockholm")
    bare_cli("job", "create", "odd", "--every", "7m", "--", "true")
    assert bare_cli("export", "--crontab") == 0
    assert "# omitted: odd: cron doesn't support the schedule `@every 7m`" in bare_cli.out
    assert "CRON_TZ=Europe/Stockholm" in bare_cli.out
    again = parse_crontab(bare_cli.out, Source(name="again"))
    assert again.errors == ()
    assert [one.schedule for one in again.entries] == ["30 2 * * *", "0 9 * * 1-5"]
    assert again.entries[1].stdin == "Good morning\n100%\n"
    if shutil.which("crontab"):
        done = subprocess.run(
            ["crontab", "-n", "-"], input=bare_cli.out, text=True, capture_output=True
        )
        assert "error" not in done.stderr


LINES = st.text(alphabet=st.sampled_from("ab %\\'\"$;&|>-"), min_size=1, max_size=30)


@given(LINES)
@example("%a %")  # the blank before the last line end
@example("%%%")  # an empty line before it
@example("%a% %%")
def test_a_command_survives_import_and_export(command):
    first = parse_crontab(f"5 1 * * * x{command}\n", Source(name="c"))
    text = crontab_text(job_bodies(first, Choices()))
    second = parse_crontab(text, Source(name="c"))
    expected = [(one.command, one.stdin) for one in first.entries]
    assert [(one.command, one.stdin) for one in second.entries] == expected


JSON = st.recursive(
    st.booleans()
    | st.integers(-(2**63), 2**63 - 1)
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(st.characters(exclude_categories=["Cs"])),
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.dictionaries(st.text(st.characters(exclude_categories=["Cs"])), inner, max_size=4)
    ),
    max_leaves=12,
)


@given(
    st.dictionaries(st.text(st.characters(exclude_categories=["Cs"]), min_size=1), JSON, max_size=5)
)
@example({"script": 'a\n"""\\\n\tb\n'})
@example({"action": {"body": "a\r\nb"}})
def test_toml_that_is_written_reads_as_it_was(fields):
    job = {**fields, "name": "a"}
    text = jobs_file({"owner": "x"}, [job, job])
    assert tomllib.loads(text) == {"owner": "x", "jobs": [job, job]}


def test_an_exported_script_keeps_its_lines(cli, tmp_path):
    script = "set -eu\necho done\n"
    (tmp_path / "a.sh").write_text(script)
    assert cli("job", "create", "a", "--script", "a.sh") == 0

    assert cli("export") == 0

    assert script in cli.out


def test_toml_has_no_null_and_says_which_job():
    with pytest.raises(ValueError, match="job `a`: TOML has no null"):
        jobs_file({}, [{"name": "a", "data": {"b": None}}])
    assert yaml.safe_load("a: null") == {"a": None}
