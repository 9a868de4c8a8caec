"""``everbell run``: which run is meant, what is printed about it, and tables of runs and jobs."""

import json
from datetime import UTC, datetime, timedelta

import msgspec
import pytest

from everbell.cli.api import Log
from everbell.cli.base import State
from everbell.cli.output import fit_columns
from everbell.cli.runs import run as run_module
from everbell.cli.runs import run_choice
from everbell.client.base import Output
from everbell.client.errors import api_error
from everbell.client.records import Run
from everbell.client.wire import End


def at(seconds):
    return (datetime.now(UTC) + timedelta(seconds=seconds)).isoformat()


def run(number, state="queued", due_s=0.0, **more):
    base = {
        "id": f"1-{number}", "job_id": 1, "job_uuid": "u", "job": "x", "project_id": 1,
        "timezone": "UTC", "slot": at(due_s), "trigger": "schedule", "state": state, "reason": "",
        "attempt": 1, "token": 1, "node": "n", "due_at": at(due_s), "claimed_at": None,
        "started_at": None, "finished_at": None, "duration_ms": None, "lateness_ms": None,
        "code": None, "error": "", "output_bytes": 0, "truncated": False, "until": None,
        "count": 1, "cancel_requested": False, "parent": None, "why": "", "attempts": [],
        "memory_bytes": None, "waited_for": None,
    }  # fmt: skip
    return {**base, **more}


class FakeApi:
    """Answers from a list of runs like the API. The job's status names no run with output."""

    def __init__(self, *runs, output=b"", events=()):
        self.runs, self.events, self._output = list(runs), events, output
        self.outputs = []
        self.status = {"output_run": ""}

    def call(self, operation, key=None, *, body=None, query=None):
        if operation == "jobs_list":
            return {"data": [{"id": 1, "name": "x", "project": "", "run_on": "", "last_run": None}]}
        if operation == "jobs_get":
            return {"data": {"status": self.status}}
        if operation == "runs_list" and query.get("future"):
            return {"data": [], "page": {"total": 0}}
        if operation == "runs_list":
            states = query.get("state")
            matching = [one for one in self.runs if not states or one["state"] in states]
            return {"data": matching[: query["limit"]]}
        assert operation == "runs_get"
        return {"data": next(one for one in self.runs if one["id"] == key)}

    def log(self, key, attempt):
        self.outputs.append(key)
        return Log(self._output, note="")

    def follow(self, key):
        yield from self.events


@pytest.fixture
def with_api(bare_cli, monkeypatch):
    def use(api):
        monkeypatch.setattr(run_module, "connect", lambda _, **_options: api)
        monkeypatch.setattr(run_choice, "connect", lambda _, **_options: api)
        return bare_cli

    return use


def test_logs_of_a_job_are_those_of_the_latest_run_that_has_started(with_api):
    ended = run(2, "succeeded", -60, started_at=at(-60))
    api = FakeApi(run(3, "claimed", 5), run(4, "skipped", -20), ended, output=b"hello\n")
    cli = with_api(api)
    assert cli("run", "logs", "--job", "x") == 0
    assert cli.out == "hello\n"
    assert api.outputs == ["1-2"]


def test_logs_of_a_job_that_only_its_check_has_run_are_those_of_the_check(with_api):
    checked = run(2, "skipped", -60, started_at=at(-60))
    api = FakeApi(run(3, "claimed", 5), checked, output=b"nothing to do\n")

    assert with_api(api)("logs", "x") == 0

    assert api.outputs == ["1-2"]


def test_logs_of_a_run_without_output_say_why(with_api):
    cli = with_api(FakeApi(run(3, "queued", why="no node is up")))
    for args in (["--job", "x"], ["1-3"]):
        assert cli("run", "logs", *args) == 0
        assert cli.out == ""
        assert cli.err == "run 1-3 has no output; it is queued: no node is up\n"


def test_a_run_can_be_named_by_its_job(with_api):
    cli = with_api(FakeApi(run(3, "failed", -1)))
    assert cli("run", "show", "--job", "x", "--json") == 0
    assert json.loads(cli.out)["data"]["id"] == "1-3"
    assert cli("run", "show") == 2


def test_following_prints_why_a_run_waits_then_all_attempts_then_the_result(with_api):
    ended = msgspec.convert(run(1, "failed", attempt=2, why="exit code 3"), Run)
    events = (
        Output(attempt=1, offset=0, stream="stdout", text="one"),
        Output(attempt=2, offset=0, stream="stdout", text="two\n"),
        End(run=ended),
    )
    why = "no running node has the label `host=web1`"
    cli = with_api(FakeApi(run(1, why=why), events=events))
    assert cli("run", "watch", "1-1") == 3
    assert cli.out == "onetwo\n"
    assert cli.err.splitlines() == [
        f"run 1-1 is queued: {why}",
        "",
        "attempt 2",
        "run 1-1 failed: exit code 3",
    ]


RUNS = ["ID", "JOB", "SLOT UTC", "TRIGGER", "STATE", "CODE", "STARTED UTC", "MS", "WHY"]
LINE = [
    "12-1763712000000000",
    "a-job-with-a-rather-long-name-of-its-own",
    "11-21 08:57:13",
    "schedule",
    "timed_out",
    "137",
    "11-21 08:57:13",
    "1234.5",
    "another run was still active (overlap policy), and much more to say about that",
]


@pytest.mark.parametrize("room", [80, 100, 120, 160])
def test_a_narrow_terminal_cuts_only_texts_and_names(room):
    table, widths = fit_columns([RUNS, LINE], room)
    assert sum(widths) + 2 * (len(widths) - 1) <= room
    cut = {
        h for h, text, width in zip(table[0], table[1], widths, strict=True) if len(text) > width
    }
    assert cut <= {"JOB", "WHY"}
    assert {"ID", "JOB", "SLOT UTC", "STATE", "WHY"} <= set(table[0])
    assert widths[table[0].index("WHY")] >= 12
    if room == 160:
        assert table[0] == RUNS


def test_a_wide_terminal_shows_everything_in_full():
    table, widths = fit_columns([RUNS, LINE], 300)
    assert table == [RUNS, LINE]
    assert widths == [max(len(a), len(b)) for a, b in zip(RUNS, LINE, strict=True)]


def test_columns_that_say_nothing_are_left_out():
    jobs = [["ID", "PROJECT", "ZONE"], ["1", "default", ""], ["2", "default", ""]]
    assert fit_columns(jobs, 80)[0] == [["ID"], ["1"], ["2"]]


def test_a_table_shows_times_in_the_zones_of_the_jobs_and_colors_states(monkeypatch, capsys):
    from everbell.cli import output

    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setattr(output, "_terminal_width", lambda: 80)
    monkeypatch.setattr(output, "state", lambda: State())
    monkeypatch.setattr(output.click, "echo", lambda text="", **_: print(text))
    monkeypatch.delenv("NO_COLOR", raising=False)
    columns = [("ID", "id"), ("SLOT", "slot"), ("STATE", "state")]
    rows = [
        {"id": 1, "timezone": "Europe/Berlin", "slot": "2020-07-01T10:00:00.5Z", "state": "failed"}
    ]
    output.print_answer({"data": rows}, columns)
    shown = capsys.readouterr().out
    assert "SLOT CEST" in shown
    assert "2020-07-01 12:00:00" in shown
    assert "\x1b[31mfailed\x1b[0m" in shown
    more = {**rows[0], "timezone": "UTC", "state": "succeeded"}
    output.print_answer({"data": [*rows, more]}, columns)
    shown = capsys.readouterr().out
    assert "12:00:00 CEST" in shown
    assert "10:00:00 UTC" in shown
    monkeypatch.setenv("NO_COLOR", "1")
    output.print_answer({"data": rows}, columns)
    assert "\x1b" not in capsys.readouterr().out


def test_a_slot_that_is_skipped_in_advance_is_not_the_latest_run(cli):
    assert cli("job", "create", "a", "--every", "1d", "--", "true") == 0
    assert cli("job", "run", "a", "-q") == 0
    started = cli.out
    assert cli("job", "skip-next", "a", "-q") == 0
    skipped = cli.out
    assert cli("run", "get", "--job", "a", "-q") == 0
    assert cli.out == started
    assert cli("run", "list", "--state", "skipped", "-q") == 0
    assert cli.out == skipped
    assert cli("logs", "a") == 0
    assert started.strip() in cli.err


def test_logs_are_found_behind_many_runs_that_have_not_started(with_api):
    waiting = [run(number) for number in range(2, 62)]
    api = FakeApi(*waiting, run(1, "running", -60, started_at=at(-60)), output=b"hello\n")
    assert with_api(api)("logs", "x") == 0
    assert api.outputs == ["1-1"]


def test_following_prints_the_chosen_attempt_as_it_was_written(with_api):
    red = "\x1b[31mfirst\x1b[0m\n"
    events = [
        Output(attempt=attempt, offset=0, stream="stdout", text=text)
        for attempt, text in enumerate([red, "second\n"], 1)
    ]
    cli = with_api(FakeApi(run(1, "running"), events=events))
    assert cli("run", "logs", "1-1", "--follow", "--attempt", "1") == 0
    assert cli.out == red


def test_a_run_is_shown_after_its_parent_was_deleted(with_api):
    class WithoutParent(FakeApi):
        def call(self, operation, key=None, **request):
            if key == "2-1":
                raise api_error(404, b"{}")
            return super().call(operation, key, **request)

    cli = with_api(WithoutParent(run(1, "succeeded", parent="2-1", node=None)))
    assert cli("run", "get", "1-1") == 0
    assert "2-1" in cli.out


def test_the_hint_for_cancelling_names_the_project(cli):
    assert cli("project", "create", "shop") == 0
    assert cli("job", "create", "a", "-p", "shop", "--", "true") == 0
    assert cli("job", "run", "a") == 0
    assert cli("run", "cancel", "--job", "a") == 0
    assert "--project shop --state queued" in cli.err


def test_a_note_that_a_reconnect_repeats_is_printed_once(with_api):
    noted = Output(attempt=1, offset=0, stream="out", text="", note="output is held back")
    cli = with_api(FakeApi(run(1, "running", started_at=at(0)), events=[noted, noted]))

    cli("run", "logs", "-f", "1-1")

    assert cli.err.count("output is held back") == 1
