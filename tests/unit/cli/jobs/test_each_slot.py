"""Whether each slot of a job counts: what decides it, and how the commands show it."""

import json
from pathlib import Path

import pytest

from support.callers.keyboard import type_on_terminal

DATE = ("--", "sh", "-c", "echo $EVERBELL_DATE")
DAY_BEFORE = ("--", "sh", "-c", "echo $EVERBELL_DAY_BEFORE")
PREVIOUS_SLOT = ("--", "sh", "-c", "echo $EVERBELL_PREVIOUS_SLOT")
PLAIN = ("--", "true")
SLOT = ("--template", "--http", "https://shop.example/?at=${run.slot}")
LATEST = ("--misfire", "latest")
STOPS_COUNTING = "now only the latest does"
FILE = """
[[jobs]]
name = "export"
schedule = "0 2 * * *"
action = { kind = "script", text = "echo $EVERBELL_DATE" }
"""


def create(cli, *words):
    assert cli("job", "create", "export", "--cron", "0 2 * * *", *words) == 0


def stored(cli, name="export"):
    assert cli("job", "get", name, "--json") == 0
    return json.loads(cli.out)["data"]


def apply(cli, text, *words):
    Path("jobs.toml").write_text(text)
    return cli("apply", "-f", "jobs.toml", *words)


@pytest.mark.parametrize(
    ("words", "reason", "misfire", "overlap"),
    [
        (PLAIN, "", "latest", "skip"),
        (DATE, "date", "all", "queue"),
        (SLOT, "slot", "latest", "skip"),
        (("--misfire", "all", *PLAIN), "misfire_all", "all", "queue"),
        (("--misfire", "skip", *DATE), "date", "skip", "skip"),
        ((*LATEST, *DATE), "", "latest", "skip"),
        ((*LATEST, *SLOT), "slot", "latest", "skip"),
        ((*LATEST, *DAY_BEFORE), "day_before", "all", "queue"),
        ((*LATEST, *PREVIOUS_SLOT), "previous_slot", "all", "queue"),
    ],
)
def test_a_job_has_the_policies_that_apply(cli, words, reason, misfire, overlap):
    create(cli, *words)

    policies = stored(cli)["policies"]
    assert policies["reason"] == reason
    assert policies["misfire"] == misfire
    assert policies["overlap"] == overlap


def test_create_says_why_each_slot_counts(cli):
    create(cli, *DATE)

    assert "misfire all, overlap queue: each slot counts, because the job names its date" in cli.out


def test_get_shows_the_policies_that_apply(cli):
    create(cli, *DATE)

    cli("job", "get", "export")

    rows = [" ".join(line.split()) for line in cli.out.splitlines()]
    assert "MISFIRE all" in rows
    assert "OVERLAP queue" in rows
    assert "SLOTS each slot counts, because the job names its date" in rows


def test_each_slot_of_a_follower_counts_if_its_leaders_do(cli):
    cli("job", "create", "upload", *PLAIN)
    create(cli, "--then", "upload", *DATE)

    assert stored(cli, "upload")["policies"]["reason"] == "leader"


def test_a_plan_explains_a_new_follower_of_a_new_job(cli):
    follower = 'then = [{ job = "upload" }]\n[[jobs]]\nname = "upload"\n'
    action = 'action = { kind = "command", argv = ["true"] }\n'

    apply(cli, FILE + follower + action, "--plan")

    assert "each slot counts, because the job names its date" in cli.out
    assert "each slot counts, because the job follows `export`" in cli.out


@pytest.mark.parametrize("words", [PLAIN, DAY_BEFORE])
def test_latest_keeps_the_limit_where_it_switches_nothing_off(cli, words):
    create(cli, *LATEST, *words)

    assert stored(cli)["misfire"]["max_catch_up"] == 100


@pytest.mark.parametrize("words", [("--misfire", "all"), DAY_BEFORE])
def test_slots_that_count_again_are_all_caught_up(cli, words):
    create(cli, *LATEST, *DATE)

    cli("job", "edit", "export", *words)

    job = stored(cli)
    assert job["policies"]["misfire"] == "all"
    assert job["misfire"]["max_catch_up"] == 100


@pytest.mark.parametrize(("choice", "counts"), [((), True), (LATEST, False)])
def test_an_edit_of_the_window_keeps_the_meaning(cli, choice, counts):
    create(cli, *choice, *DATE)

    cli("job", "edit", "export", "--misfire-window", "3d")

    assert stored(cli)["policies"]["each_slot_counts"] is counts


@pytest.mark.parametrize("choice", [(), LATEST])
def test_an_export_keeps_the_meaning(cli, choice):
    create(cli, *choice, *DATE)
    cli("export")

    apply(cli, cli.out)

    assert "0 changed, 0 removed, 1 unchanged" in cli.out


@pytest.mark.parametrize("words", [LATEST, PLAIN])
@pytest.mark.parametrize(("answer", "counts"), [("n", True), ("y", False)])
def test_an_edit_asks_before_slots_stop_counting(cli, monkeypatch, words, answer, counts):
    create(cli, *DATE)
    type_on_terminal(monkeypatch, f"{answer}\n")

    cli("job", "edit", "export", *words)

    assert cli.err.count(STOPS_COUNTING) == 1
    assert stored(cli)["policies"]["each_slot_counts"] is counts


@pytest.mark.parametrize(("answer", "counts"), [("n", True), ("y", False)])
def test_apply_asks_before_slots_stop_counting(cli, monkeypatch, answer, counts):
    apply(cli, FILE)
    type_on_terminal(monkeypatch, f"{answer}\n")

    apply(cli, FILE + 'misfire = "latest"')

    assert STOPS_COUNTING in cli.err
    assert stored(cli)["policies"]["each_slot_counts"] is counts


@pytest.mark.parametrize("option", ["--plan", "--yes"])
def test_a_plan_and_a_script_learn_that_slots_stop_counting(cli, option):
    apply(cli, FILE)

    apply(cli, FILE + 'misfire = "latest"', option)

    assert cli.err.count(STOPS_COUNTING) == 1


def test_catching_up_an_imported_line_does_not_stop_its_slots_from_counting(cli):
    Path("crontab").write_text("# export\n0 2 * * * echo $EVERBELL_DATE\n")

    assert cli("import", "crontab", "crontab", *LATEST) == 0

    assert stored(cli)["policies"]["each_slot_counts"]


def test_the_advice_for_an_unused_window_lets_each_slot_count(cli):
    create(cli, "--misfire", "skip", *DATE)
    cli("job", "edit", "export", "--misfire-window", "3d")
    advice = cli.err.partition("set `")[2].partition("`")[0]

    cli("job", "edit", "export", *advice.split())

    assert stored(cli)["policies"]["misfire"] == "all"
