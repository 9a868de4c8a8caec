"""The dates of a command, and marking a day as done, on real nodes of this and the last release."""

import json
import re
import shlex
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from support.processes.agents import AgentProcess, as_admin
from support.processes.nodes import NodeProcess, until
from support.versions.releases import PREVIOUS, RELEASE_1_13, ReleasedNode

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(120)]

AUCKLAND = ZoneInfo("Pacific/Auckland")
DATES = "$EVERBELL_SLOT $EVERBELL_DATE $EVERBELL_DAY_BEFORE $EVERBELL_PREVIOUS_SLOT"


def lines(log):
    return [line.split() for line in log.read_text().splitlines()] if log.exists() else []


def create(node, name, text, *options):
    node.cli("job", "create", name, *options, "--", "sh", "-c", text)


@pytest.mark.parametrize("is_named", [True, False], ids=["in the command", "in its own file"])
def test_a_backfill_gets_the_dates_of_its_slot(new_node, tmp_path, is_named):
    log, script = tmp_path / "log", tmp_path / "step.sh"
    text = f"echo {DATES} >> {log}"
    script.write_text(text)
    day = datetime.now(AUCKLAND).date() - timedelta(days=3)
    before = day - timedelta(days=1)
    previous = datetime(before.year, before.month, before.day, 6, tzinfo=AUCKLAND).astimezone(UTC)
    node = new_node()
    node.start()
    schedule = ("--schedule", "0 6 * * *", "--tz", "Pacific/Auckland")
    create(node, "export", text if is_named else f"sh {script}", *schedule)

    node.cli("backfill", "export", "--from", f"{day}T05:00", "--to", f"{day}T07:00", "--yes")

    [_, *dates] = until(lambda: lines(log), 20, "it has run")[0]
    assert dates == [str(day), str(before), f"{previous:%Y-%m-%dT%H:%M:%SZ}"]


def test_a_follower_on_an_agent_gets_the_local_date_of_the_first_run(tmp_path):
    log = tmp_path / "log"
    day = datetime.now(UTC).date() - timedelta(days=3)
    with ExitStack() as stack:
        node = stack.enter_context(closing(as_admin(NodeProcess(tmp_path / "node"))))
        node.start()
        stack.enter_context(closing(AgentProcess(node, tmp_path / "web1").start()))
        on_agent = ("--run-on", "host=web1", "--tz", "UTC")
        create(node, "upload", f"echo $EVERBELL_DATE >> {log}", *on_agent)
        schedule = ("--schedule", "0 6 * * *", "--tz", "Pacific/Auckland")
        create(node, "export", "true", *schedule, "--then", "upload")

        node.cli("backfill", "export", "--from", f"{day}T05:00", "--to", f"{day}T07:00", "--yes")

        assert until(lambda: lines(log), 20, "it has run")[0] == [str(day)]


def test_a_stored_job_keeps_its_own_variable(tmp_path):
    old = ReleasedNode(RELEASE_1_13, tmp_path / "node")
    with closing(old), closing(old.sibling()) as new:
        old.commands("job create own --env EVERBELL_DATE=mine -- printenv EVERBELL_DATE")
        new.start()

        new.cli("job", "edit", "own", "--timeout", "5m")

        assert "mine" in new.cli("job", "run", "own", "--wait")
        assert "mine" in new.cli("export")


def test_the_command_from_why_marks_a_step_for_the_previous_release_too(tmp_path):
    once = {"schedule": "@every 1s", "repeat": False}
    extract = {"name": "extract", "action": {"kind": "command", "argv": ["false"]}, **once}
    report = {"name": "report", "action": {"kind": "command", "argv": ["true"]}, **once}
    with closing(ReleasedNode(PREVIOUS, tmp_path / "node")) as old, closing(old.sibling()) as new:
        old.start()
        old.make("/jobs", [extract, report | {"needs": {"jobs": ["extract"]}}])
        until(lambda: old.runs("&job=extract&state=failed"), 20, "`extract` has failed")
        until(lambda: old.runs("&job=report"), 20, "`report` waits")
        assert old.stop() == 0
        facts = " ".join(json.loads(new.cli("why", "report", "--json"))["data"]["facts"])

        [command] = re.findall(r"`everbell (run mark-done [^`]*)`", facts)
        new.cli(*shlex.split(command))
        old.start()

        until(lambda: old.runs("&job=report&state=succeeded"), 20, "`report` has run")
        old.commands("verify", "run list", "why extract", "report")
        assert new.cli("job", "list", "--failing", "--json").count("extract") == 0
