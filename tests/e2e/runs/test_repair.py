"""Whatever command Everbell suggests for a broken pipeline repairs it, on a real node.

In each pipeline, `report` needs `bill`, which needs one or two *sources*. The sources fail until
the cause is fixed. Meanwhile, `bill` and `report` wait, or fail when their wait expires.
The advice is a line "to continue: everbell ..." in an alert, in `why`, or in a note of `job run`.
An alert must not advise `job run`, because a manual run doesn't count for the jobs that wait.
"""

import itertools
import json
import os
import re
import shlex
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

from support.callers.cli import everbell
from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.servers.inbox import CONFIG, MailServer

pytestmark = pytest.mark.timeout(240)

ONCE = {"schedule": "@every 2s", "repeat": False}
PROJECT_NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    """A running node and its mail server. Each test has a project of its own there."""
    directory = tmp_path_factory.mktemp("repair")
    mail = MailServer(directory / "inbox")
    config = STEADY_NODE + CONFIG.replace("MAIL", str(mail.port))
    with closing(NodeProcess(directory / "node", config)) as node:
        try:
            mail.start()
            node.start()
            yield node, mail
        finally:
            mail.stop()


def step(name, fixed_file, **fields):
    """Return a job that is due once, in two seconds, and fails unless a file exists."""
    action = {"kind": "command", "argv": ["test", "-e", str(fixed_file)]}
    return {"name": name, "action": action, **ONCE, **fields}


def mail_alert(job):
    action = {"kind": "notify", "to": ["a@b.example"], "jobs": [job]}
    return {"name": f"of-{job}", "action": action}


class Pipeline:
    """Creates the steps with an alert for each, and waits until `report` is queued."""

    def __init__(self, served, tmp_path, sources, **source_fields):
        self.node, self.mail = served
        self.project = f"shop {next(PROJECT_NUMBERS)}"
        self.fixed_file = tmp_path / "fixed"
        self.run("project", "create", self.project)

        steps = [step(name, self.fixed_file, **source_fields) for name in sources]
        steps.append(step("bill", self.fixed_file, needs={"jobs": sources}))
        steps.append(step("report", self.fixed_file, needs={"jobs": ["bill"]}))
        alerts = [mail_alert(job["name"]) for job in steps]
        jobs = [job | {"project": self.project} for job in (*steps, *alerts)]
        (tmp_path / "jobs.json").write_text(json.dumps({"jobs": jobs}))
        self.run("apply", "-f", str(tmp_path / "jobs.json"))

        listed = json.loads(self.run_in_project("job", "list", "--json").stdout)["data"]
        self.ids = {job["name"]: job["id"] for job in listed}
        self.assert_reaches("report", "queued")

    def run(self, *words):
        done = everbell(self.node.directory, dict(os.environ), *words)
        assert done.returncode == 0, done.stderr
        return done

    def run_in_project(self, *words):
        return self.run(*words, "--project", self.project)

    def assert_reaches(self, job, state):
        query = f"&job={self.ids[job]}&state={state}"
        until(lambda: self.node.runs(query), 30, f"{job} has a {state} run")

    def expire_the_waits(self):
        """Let `bill` and `report` fail by a short wait. Then allow a long one for the repair."""
        for job in ("bill", "report"):
            self.run_in_project("job", "edit", job, "--needs-wait", "1s")
            self.assert_reaches(job, "failed")
            self.run_in_project("job", "edit", job, "--needs-wait", "1h")

    def alert_about(self, job):
        """Wait for the mail about a job's failure in this project, and return its text."""

        def find():
            mails = [mail for mail in self.mail.wait(1) if mail["subject"] == f"{job} failed"]
            texts = [mail.get_body(("plain",)).get_content() for mail in mails]
            return next((text for text in texts if f"'{self.project}'" in text), "")

        return until(find, 30, f"the alert about {job}")

    def hint_of_why(self, job):
        return json.loads(self.run_in_project("why", job, "--json").stdout)["data"]["hint"]

    def fix_the_cause_and_follow(self, advice):
        self.fixed_file.touch()
        [line] = re.findall(r"(?i)to continue:? +(everbell .*)", advice)
        for command in line.strip().split(" && "):
            confirmed = [] if "run retry" in command else ["--yes"]  # the others ask on a terminal
            self.run(*shlex.split(command)[1:], *confirmed)


# --- the only source, `load`, has failed ----------------------------------------------------------


@pytest.fixture
def pipeline(served, tmp_path):
    created = Pipeline(served, tmp_path, ["load"])
    created.assert_reaches("load", "failed")
    return created


def test_an_alert_repairs_the_pipeline_while_the_later_steps_wait(pipeline):
    alert = pipeline.alert_about("load")
    assert "everbell job run" not in alert

    pipeline.fix_the_cause_and_follow(alert)

    pipeline.assert_reaches("report", "succeeded")


def test_an_alert_still_repairs_the_pipeline_after_the_waits_have_expired(pipeline):
    alert = pipeline.alert_about("load")
    assert "everbell job run" not in alert
    pipeline.expire_the_waits()

    pipeline.fix_the_cause_and_follow(alert)

    pipeline.assert_reaches("report", "succeeded")


def test_why_of_the_source_repairs_the_pipeline_after_the_waits_have_expired(pipeline):
    pipeline.expire_the_waits()

    pipeline.fix_the_cause_and_follow(pipeline.hint_of_why("load"))

    pipeline.assert_reaches("report", "succeeded")


def test_why_of_the_waiting_last_step_repairs_the_pipeline(pipeline):
    pipeline.fix_the_cause_and_follow(pipeline.hint_of_why("report"))

    pipeline.assert_reaches("report", "succeeded")


def test_the_note_of_a_manual_run_repairs_the_pipeline_while_the_later_steps_wait(pipeline):
    note = pipeline.run_in_project("job", "run", "load").stderr
    assert "a manual run doesn't count for `bill`" in note

    pipeline.fix_the_cause_and_follow(note)

    pipeline.assert_reaches("report", "succeeded")


def test_the_note_of_a_manual_run_repairs_the_pipeline_after_the_waits_have_expired(pipeline):
    pipeline.expire_the_waits()
    note = pipeline.run_in_project("job", "run", "load").stderr
    assert "a manual run doesn't count for `bill`" in note

    pipeline.fix_the_cause_and_follow(note)

    pipeline.assert_reaches("report", "succeeded")


# --- `report` has failed, and the cause is further up ---------------------------------------------


def with_two_failed_sources(served, tmp_path):
    pipeline = Pipeline(served, tmp_path, ["orders", "stock"])
    pipeline.assert_reaches("orders", "failed")
    pipeline.assert_reaches("stock", "failed")
    return pipeline


def with_a_source_slot_without_a_run(served, tmp_path):
    """The slot of `load` passed a minute before the job existed, and the next is a day later."""
    at = datetime.now(UTC) - timedelta(minutes=1)
    daily = {"schedule": f"{at.minute} {at.hour} * * *", "timezone": "UTC", "repeat": True}
    return Pipeline(served, tmp_path, ["load"], **daily, overlap="replace")


each_cause = pytest.mark.parametrize(
    "create_pipeline", [with_two_failed_sources, with_a_source_slot_without_a_run]
)


@each_cause
def test_the_alert_about_the_last_step_repairs_all_its_sources(served, tmp_path, create_pipeline):
    pipeline = create_pipeline(served, tmp_path)
    pipeline.expire_the_waits()
    alert = pipeline.alert_about("report")
    assert "everbell job run" not in alert

    pipeline.fix_the_cause_and_follow(alert)

    pipeline.assert_reaches("report", "succeeded")


@each_cause
def test_why_of_the_last_step_repairs_all_its_sources(served, tmp_path, create_pipeline):
    pipeline = create_pipeline(served, tmp_path)
    pipeline.expire_the_waits()

    pipeline.fix_the_cause_and_follow(pipeline.hint_of_why("report"))

    pipeline.assert_reaches("report", "succeeded")
