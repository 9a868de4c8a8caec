"""Whatever command Everbell suggests for a broken pipeline repairs it, on a real node."""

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
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def served(tmp_path_factory):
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


class Pipeline:
    """``report`` needs ``bill``, which needs the sources. These fail until a file exists."""

    def __init__(self, served, tmp_path, sources, **of_sources):
        self.node, self.mail = served
        self.project, self.fixed = f"shop {next(NUMBERS)}", tmp_path / "fixed"
        self.run("project", "create", self.project)
        links = dict.fromkeys(sources, ()) | {"bill": sources, "report": ("bill",)}
        alerts = [
            {"name": f"of-{it}", "action": {"kind": "notify", "to": ["a@b.example"], "jobs": [it]}}
            for it in links
        ]
        action = {"kind": "command", "argv": ["test", "-e", str(self.fixed)]}
        steps = [
            {"name": name, "action": action, **ONCE}
            | ({"needs": {"jobs": needs}} if needs else of_sources)
            for name, needs in links.items()
        ]
        jobs = [it | {"project": self.project} for it in (*steps, *alerts)]
        (tmp_path / "jobs.json").write_text(json.dumps({"jobs": jobs}))
        self.run("apply", "-f", str(tmp_path / "jobs.json"))
        listed = json.loads(self.cli("job", "list", "--json"))["data"]
        self.ids = {it["name"]: it["id"] for it in listed}
        self.reaches("report", "queued")

    def run(self, *words):
        done = everbell(self.node.directory, dict(os.environ), *words)
        assert done.returncode == 0, done.stderr
        return done

    def cli(self, *words):
        return self.run(*words, "--project", self.project).stdout

    def reaches(self, name, state):
        query = f"&job={self.ids[name]}&state={state}"
        until(lambda: self.node.runs(query), 30, f"{name} has {state}")

    def give_up(self):
        for name in ("bill", "report"):
            self.cli("job", "edit", name, "--needs-wait", "1s")
            self.reaches(name, "failed")
            self.cli("job", "edit", name, "--needs-wait", "1h")

    def alert(self, name):
        def find():
            mails = [it for it in self.mail.wait(1) if it["subject"] == f"{name} failed"]
            texts = [it.get_body(("plain",)).get_content() for it in mails]
            return next((it for it in texts if f"'{self.project}'" in it), "")

        text = until(find, 30, f"the alert about {name}")
        assert "everbell job run" not in text
        return text

    def why(self, name):
        return json.loads(self.cli("why", name, "--json"))["data"]["hint"]

    def job_run(self, name):
        note = self.run("job", "run", name, "--project", self.project).stderr
        assert "a manual run doesn't count for `bill`" in note
        return note

    def is_repaired_by(self, text):
        self.fixed.touch()
        [line] = re.findall(r"(?i)to continue:? +(everbell .*)", text)
        for command in line.strip().split(" && "):
            confirmed = [] if "run retry" in command else ["--yes"]  # the others ask on a terminal
            self.run(*shlex.split(command)[1:], *confirmed)
        self.reaches("report", "succeeded")


@pytest.mark.parametrize(
    ("source", "name", "gives_up"),
    [
        ("alert", "load", False),
        ("alert", "load", True),
        ("why", "load", True),
        ("why", "report", False),
        ("job_run", "load", False),
        ("job_run", "load", True),
    ],
)
def test_the_advice_about_a_failed_step_repairs_it(served, tmp_path, source, name, gives_up):
    pipeline = Pipeline(served, tmp_path, ("load",))
    pipeline.reaches("load", "failed")
    if source == "alert":  # it is written first, and read later
        pipeline.alert(name)
    if gives_up:
        pipeline.give_up()
    pipeline.is_repaired_by(getattr(pipeline, source)(name))


@pytest.mark.parametrize("source", ["alert", "why"])
def test_the_advice_covers_every_failed_branch(served, tmp_path, source):
    pipeline = Pipeline(served, tmp_path, ("orders", "stock"))
    pipeline.reaches("orders", "failed")
    pipeline.reaches("stock", "failed")
    pipeline.give_up()
    pipeline.is_repaired_by(getattr(pipeline, source)("report"))


@pytest.mark.parametrize("source", ["alert", "why"])
def test_the_advice_fills_a_slot_without_a_run(served, tmp_path, source):
    # This slot has just passed, and the next one is a day later.
    at = datetime.now(UTC) - timedelta(minutes=1)
    daily = {"schedule": f"{at.minute} {at.hour} * * *", "timezone": "UTC", "repeat": True}
    pipeline = Pipeline(served, tmp_path, ("load",), **daily, overlap="replace")
    pipeline.give_up()
    pipeline.is_repaired_by(getattr(pipeline, source)("report"))
