"""After an import, each line of a crontab runs once: in one enabled job, and not in cron too."""

import io
import json
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from everbell.cli.importing import import_machine
from everbell.cli.messages import EXIT_USAGE
from everbell.compat.crontab.moved import MARK
from everbell.domain.ledger.passed_slots import caught_up_slots
from everbell.domain.times import US
from everbell.shapes.job import to_draft
from support.machines.fake_machine import fake_machine
from support.machines.fake_processes import run_in_cron, start_process

pytestmark = pytest.mark.slow
DUMP = "0 1 * * * dump\n"
COPY = "0 2 * * * copy\n"


class Terminal(io.StringIO):
    def isatty(self):
        return True


def run_import(cli, text, *options, file="tab", code=0):
    Path(file).write_text(text)
    assert cli("import", "crontab", file, "-o", "table", *options) == code, cli.err
    return cli.err


def jobs(cli):
    assert cli("job", "list", "--json") == 0
    return {job["name"]: job for job in json.loads(cli.out)["data"]}


def running(cli):
    return sorted(name for name, job in jobs(cli).items() if job["enabled"])


# --- the rules of cron ----------------------------------------------------------------------------


def starts_late(cli, late_s):
    """Return whether the job `dump` runs a slot that a node finds this late."""
    job = jobs(cli)["dump"]
    draft, _ = to_draft({name: job[name] for name in ("name", "action", "misfire")})
    return bool(caught_up_slots(draft.definition.misfire, [0], late_s * US, superseded=False))


def test_a_new_line_starts_only_within_its_minute(cli):
    run_import(cli, DUMP)

    assert starts_late(cli, 50)
    assert not starts_late(cli, 70)


@pytest.mark.parametrize("command", ["import crontab tab", "job edit dump"])
def test_choosing_to_catch_up_replaces_the_window_for_good(cli, command):
    run_import(cli, DUMP)

    assert cli(*command.split(), "--misfire", "latest") == 0, cli.err
    run_import(cli, DUMP)

    assert starts_late(cli, 86400)


@pytest.mark.parametrize(
    ("line", "options", "limit"),
    [
        ("* * * * * sleep 30; poll", "", 10),
        ("* * * * * cd /srv && php artisan schedule:run", "", 10),
        ("* * * * * poll", "", 1),
        ("0 * * * * sleep 30; poll", "", 1),
        ("* * * * * sleep 30; poll", "--overlap skip", 1),
        ("* * * * * sleep 30; poll", "--dialect busybox", 1),
        ("* * * * * sleep 30; poll", "--dialect supercronic", 1),
    ],
)
def test_only_a_line_that_relies_on_overlaps_may_have_several_runs(cli, line, options, limit):
    run_import(cli, f"{line}\n", *options.split())

    [job] = jobs(cli).values()
    assert job["max_running"] == limit


# --- lines that are gone --------------------------------------------------------------------------


def test_a_script_must_say_what_happens_to_the_job_of_a_removed_line(cli):
    run_import(cli, DUMP + COPY)

    said = run_import(cli, f"{DUMP}@daily date\n", code=EXIT_USAGE)

    assert "`copy` has no line any more" in said
    assert running(cli) == ["copy", "dump"]


def test_a_job_is_disabled_until_its_line_returns(cli):
    run_import(cli, DUMP + COPY)

    run_import(cli, f"{DUMP}#{COPY}", "--yes")
    assert running(cli) == ["dump"]

    run_import(cli, DUMP + COPY)
    assert running(cli) == ["copy", "dump"]
    assert jobs(cli)["copy"]["tags"] == []


@pytest.mark.parametrize("steps", ["disable --yes", "--keep disable", "--yes enable --yes disable"])
def test_a_job_that_a_person_has_disabled_stays_so_when_its_line_returns(cli, steps):
    run_import(cli, DUMP + COPY)
    for step in steps.split():
        if step.startswith("--"):
            run_import(cli, DUMP, step)
        else:
            assert cli("job", step, "copy") == 0

    run_import(cli, DUMP + COPY)

    assert running(cli) == ["dump"]


def test_a_kept_job_is_not_disabled_later(cli):
    run_import(cli, DUMP + COPY)
    run_import(cli, DUMP, "--keep")

    run_import(cli, DUMP, "--yes")

    assert running(cli) == ["copy", "dump"]


def test_a_crontab_whose_imported_lines_were_removed_can_keep_their_jobs(cli):
    run_import(cli, "0 1 * * * dump all shop\n")
    run_import(cli, COPY, "--keep")

    run_import(cli, f"{COPY}0 1 * * * dump all blog\n", "--yes")

    assert running(cli) == ["copy", "dump-all-blog", "dump-all-shop"]


def test_a_line_that_can_be_read_again_enables_its_job(cli):
    run_import(cli, DUMP + COPY)
    run_import(cli, f"{DUMP}61 2 * * * copy\n", "--skip-bad", "--yes")

    run_import(cli, DUMP + COPY)

    assert running(cli) == ["copy", "dump"]


def test_an_edited_line_keeps_its_job_beside_a_disabled_one_with_its_command(cli):
    run_import(cli, f"{DUMP}0 13 * * * dump\n")
    run_import(cli, "0 13 * * * dump\n", "--yes")

    run_import(cli, "0 14 * * * dump\n")

    assert running(cli) == ["dump-2"]


@pytest.mark.parametrize("program", ["false", "false --again"])
def test_a_job_keeps_the_pipefail_that_its_import_advised(cli, program):
    line = f"0 1 * * * %s | gzip > {Path.cwd()}/dump.gz\n"
    [advice] = re.findall(r"`everbell (job edit .*?)`", run_import(cli, line % "false"))
    assert cli(*shlex.split(advice)) == 0

    run_import(cli, line % program)

    [job] = jobs(cli).values()
    assert job["action"]["argv"][-1].startswith(f"{program} |")
    assert subprocess.run(job["action"]["argv"], check=False).returncode == 1


def test_the_details_of_a_job_say_that_its_line_does_not_catch_up(cli):
    run_import(cli, DUMP)

    assert cli("job", "get", "dump", "-o", "table") == 0

    assert re.search(r"MISFIRE +latest, up to 1 ?m\w* late", cli.out), cli.out


# --- another path ---------------------------------------------------------------------------------


def test_a_renamed_file_keeps_the_job_of_an_edited_line(cli):
    run_import(cli, "0 1 * * * dump shop\n")
    Path("tab").unlink()

    run_import(cli, "0 1 * * * dump shop -v\n", "--take-over", file="new")

    [job] = jobs(cli).values()
    assert job["action"]["argv"][-1] == "dump shop -v"


def test_taking_over_disables_the_job_of_a_removed_line(cli):
    run_import(cli, DUMP + COPY)

    run_import(cli, DUMP, "--take-over", "--yes", file="new")

    assert running(cli) == ["dump"]


def test_one_file_of_a_directory_leaves_the_jobs_of_the_others(cli):
    Path("cron.d").mkdir()
    Path("cron.d/b").write_text("@daily root copy\n")
    Path("cron.d/a").write_text("@daily root dump\n")
    assert cli("import", "crontab", "cron.d") == 0

    run_import(cli, "@daily root dump\n", "--take-over", "--yes", file="cron.d/a")

    assert running(cli) == ["a-dump", "b-copy"]


# --- other jobs -----------------------------------------------------------------------------------


def create_by_hand(cli, *options):
    words = (
        "job",
        "create",
        "mine",
        "--cron",
        "0 1 * * *",
        *options,
        "--",
        "/bin/sh",
        "-c",
        "dump",
    )
    assert cli(*words) == 0, cli.err


def test_a_job_stands_only_for_the_line_with_its_variables(cli):
    create_by_hand(cli, "--env", "REGION=us")

    said = run_import(cli, f"REGION=eu\n{DUMP}REGION=us\n{DUMP}")

    assert "tab:4 gets no job" in said
    assert sorted(job["action"]["env"]["REGION"] for job in jobs(cli).values()) == ["eu", "us"]


@pytest.mark.parametrize(
    ("options", "above"),
    [
        ("--disabled", ""),
        ("--env REGION=us", ""),
        ("--cwd /usr", ""),
        ("--user daemon", ""),
        ("--tz UTC", "CRON_TZ=Asia/Tokyo\n"),
    ],
)
def test_a_job_that_does_other_work_does_not_stand_for_a_line(cli, options, above):
    create_by_hand(cli, *options.split())

    run_import(cli, above + DUMP)

    assert "dump" in running(cli)


# --- lines that cron still runs -------------------------------------------------------------------


@pytest.mark.parametrize(
    ("options", "code", "names"),
    [
        ("--yes", EXIT_USAGE, []),
        ("--dry-run", 0, []),
        ("--beside-original", 0, ["copy", "dump"]),
        ("--run-on host=web2", 0, ["copy", "dump"]),
    ],
)
def test_a_line_of_this_cron_gets_a_job_only_on_request(cli, cron_root, options, code, names):
    run_in_cron(cron_root, DUMP)

    said = run_import(cli, DUMP + COPY, *options.split(), code=code)

    assert ("cron still runs the line of `dump`" in said) == (not names)
    assert running(cli) == names


@pytest.mark.parametrize(("typed", "names"), [("\n", []), ("y\n", ["dump"])])
def test_a_person_is_asked_and_the_default_is_no(cli, cron_root, monkeypatch, typed, names):
    run_in_cron(cron_root, DUMP)
    Path("tab").write_text(DUMP)
    monkeypatch.setattr("sys.stdin", Terminal(typed))

    cli("import", "crontab", "tab")

    assert running(cli) == names


def test_a_line_that_returns_to_cron_does_not_enable_its_job(cli, cron_root):
    run_import(cli, DUMP + COPY)
    run_import(cli, DUMP, "--yes")
    run_in_cron(cron_root, COPY)

    run_import(cli, DUMP + COPY, "--yes", code=EXIT_USAGE)

    assert running(cli) == ["dump"]


def test_a_similar_line_in_cron_does_not_replace_an_imported_one(cli, cron_root):
    run_import(cli, "0 1 * * * dump all shop\n")
    run_in_cron(cron_root, "0 1 * * * dump all blog\n")

    run_import(cli, "0 1 * * * dump all blog\n", "--yes", code=EXIT_USAGE)

    assert jobs(cli)["dump-all-shop"]["action"]["argv"][-1] == "dump all shop"


def test_the_hint_for_a_user_moves_their_lines(cli, cron_root, monkeypatch):
    run_in_cron(cron_root, DUMP)
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(DUMP.encode())))
    assert cli("import", "crontab", "-") == EXIT_USAGE
    save, remove, command = re.findall(r"`([^`]+)`", cli.err.rpartition("hint:")[2])

    Path(save.removeprefix("crontab -l > ")).write_text(DUMP)
    assert remove == "crontab -r"
    run_in_cron(cron_root, "")
    assert cli(*shlex.split(command)[1:]) == 0, cli.err

    assert running(cli) == ["dump"]


@pytest.mark.requires("root")
def test_the_hint_for_root_moves_the_line(cli, cron_root, monkeypatch):
    monkeypatch.setattr(import_machine, "_runner", lambda *_: {"roles": ["worker"]})
    fake_machine(cli, cron_root, monkeypatch).write("etc/cron.d/shop", "0 3 * * * root dump\n")
    start_process(cron_root, "cron")
    file = cron_root / "etc/cron.d/shop"
    assert cli("import", "crontab", str(file)) == EXIT_USAGE
    [command] = re.findall(r"`everbell ([^`]+)`", cli.err.rpartition("hint:")[2])

    monkeypatch.setattr("sys.stdin", Terminal("y\n"))
    assert cli(*command.split()) == 0, cli.err

    assert "shop-dump" in running(cli)
    assert file.read_text().startswith(MARK)


# --- rewritten and unreadable lines ---------------------------------------------------------------


def test_rewriting_all_lines_disables_the_old_jobs(cli):
    run_import(cli, DUMP)

    run_import(cli, COPY, "--yes")

    assert running(cli) == ["copy"]


def test_an_unreadable_line_keeps_no_old_job_running(cli):
    run_import(cli, DUMP + COPY)

    run_import(cli, f"{COPY}0 4 * * report\n", "--skip-bad", "--yes")

    assert running(cli) == ["copy"]


# --- the sandbox of the service -------------------------------------------------------------------


def test_no_line_gets_a_job_in_the_sandbox(cli, monkeypatch):
    monkeypatch.setattr("everbell.cli.importing.importing.is_sandboxed", lambda _: True)

    assert "--no-sandbox" in run_import(cli, DUMP, code=EXIT_USAGE)

    assert running(cli) == []


def test_a_stored_job_is_updated_in_the_sandbox(cli, monkeypatch):
    run_import(cli, DUMP)
    monkeypatch.setattr("everbell.cli.importing.importing.is_sandboxed", lambda _: True)

    run_import(cli, "0 5 * * * dump\n")

    assert jobs(cli)["dump"]["schedule"] == "0 5 * * *"


# --- the tags of an import ------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("option", "tags"),
    [("--tag=nightly", ["nightly", "@reboot"]), ("--remove-tag=@reboot", [])],
)
def test_only_naming_a_tag_of_an_import_removes_it(cli, option, tags):
    run_import(cli, "@reboot dump\n")

    assert cli("job", "edit", "dump", option) == 0, cli.err

    assert jobs(cli)["dump"]["tags"] == tags


def test_lines_that_were_removed_from_cron_as_advised_keep_their_jobs(cli, monkeypatch):
    for text in (DUMP, COPY):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
        assert cli("import", "crontab", "-", "--yes") == 0, cli.err

    assert running(cli) == ["copy", "dump"]


def test_a_pruned_line_runs_again_when_it_returns(cli):
    run_import(cli, DUMP + COPY)
    run_import(cli, DUMP, "--yes")
    run_import(cli, DUMP, "--prune", "--yes")

    run_import(cli, DUMP + COPY)

    assert running(cli) == ["copy", "dump"]
