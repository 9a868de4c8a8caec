"""On a terminal, a command asks the server's questions before it changes anything."""

import json
import sys

import pytest

from everbell.cli.messages import EXIT_OK
from support.callers.keyboard import Keyboard, type_on_terminal


@pytest.fixture
def pipeline(cli):
    cli("job", "create", "export", "--cron", "0 6 * * *", "--", "true")
    cli("job", "create", "report", "--cron", "0 6 * * *", "--needs", "export", "--", "true")


def skipped(cli):
    cli("run", "list", "--state", "skipped", "--json")
    return json.loads(cli.out)["data"]


@pytest.mark.parametrize(("answer", "count"), [("n", 0), ("y", 1)])
def test_the_answer_decides(cli, pipeline, monkeypatch, answer, count):
    type_on_terminal(monkeypatch, f"{answer}\n")

    cli("job", "skip-next", "export")

    assert cli.err.count("so it is skipped too") == 1
    assert len(skipped(cli)) == count


def test_yes_leaves_out_the_question(cli, pipeline, monkeypatch):
    type_on_terminal(monkeypatch, "n\n")

    assert cli("job", "skip-next", "export", "--yes") == EXIT_OK

    assert len(skipped(cli)) == 1


def test_a_script_that_reads_the_output_is_not_asked(cli, pipeline, monkeypatch):
    monkeypatch.setattr(sys, "stdin", Keyboard("n\n"))

    assert cli("job", "skip-next", "export") == EXIT_OK

    assert "so it is skipped too" in cli.err
    assert len(skipped(cli)) == 1


def test_the_advice_for_an_early_retry_undoes_the_skip(cli, pipeline, monkeypatch):
    cli("job", "skip-next", "report")
    [run] = skipped(cli)
    type_on_terminal(monkeypatch, "n\n")
    cli("run", "retry", run["id"])
    advice = cli.err.partition("`everbell ")[2].partition("`")[0]

    assert cli(*advice.split()) == EXIT_OK

    assert skipped(cli) == []
