"""In a real browser, on PostgreSQL: follow, cancel and drain the work of another machine.

The node that serves the dashboard runs none of these commands. They run on `worker`, which is
either a second node or an agent. A script that calls `wait_for FILE` continues when the test has
created that file.
"""

import time
from contextlib import closing

import psutil
import pytest
from playwright.sync_api import expect

from support.processes.agents import AgentProcess, as_admin
from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.servers.browser import sign_in

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(480), pytest.mark.xdist_group("machines")]
expect.set_options(timeout=120_000)  # other tests use the machine

WAIT_FOR = 'wait_for() { until test -e "$1"; do sleep 0.1; done; }'
SEVERAL_POLLS_S = 2


def second_node(front, directory):
    worker = front.sibling()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("EVERBELL_NODE_NAME", "worker")
        patch.setenv("EVERBELL_NODE_LABELS", '["role=work"]')
        worker.start()
    return worker


def agent(front, directory):
    return AgentProcess(front, directory / "worker", labels=["role=work"]).start()


@pytest.fixture(scope="module", params=[second_node, agent])
def front(request, postgres_server, tmp_path_factory):
    """The node that serves the dashboard, with `worker` beside it."""
    directory = tmp_path_factory.mktemp("machines")
    database = f'[database]\nurl = "{postgres_server.url(postgres_server.migrated_database())}"\n'
    with closing(as_admin(NodeProcess(directory / "front", STEADY_NODE + database))) as node:
        node.start()
        with closing(request.param(node, directory)):
            yield node


@pytest.fixture
def page(browser, front):
    with browser.new_context(base_url=f"http://127.0.0.1:{front.port}/ui/") as context:
        page = context.new_page()
        sign_in(page, front.cli("open").strip())
        yield page


@pytest.fixture
def run_now(front, page, tmp_path):
    """Create a job for `worker` whose script runs in `tmp_path`, and start it on its page."""

    def start(name, script):
        action = {"kind": "script", "text": f"{WAIT_FOR}; cd {tmp_path}; {script}"}
        front.make("/jobs", {"name": name, "action": action, "run_on": "role=work"})
        page.goto(f"jobs/{name}")
        page.get_by_role("button", name="Run now").click()
        page.wait_for_url("**/runs/*")

    return start


def states_of(front, job):
    return [run["state"] for run in front.runs(f"&job={job}")]


def test_output_appears_while_the_command_is_running(front, page, run_now, tmp_path):
    lines = page.locator(".log li")

    run_now("talks", "echo one; wait_for go; echo two >&2; wait_for end; echo three")
    expect(lines).to_have_text(["one"])

    # The open page gets the next line before the command ends.
    (tmp_path / "go").touch()
    expect(lines).to_have_text(["one", "two"])
    until(lambda: states_of(front, "talks") == ["running"], 20, "the start is recorded")

    # It gets the last line and the result too.
    (tmp_path / "end").touch()
    expect(page.locator(".verdict")).to_contain_text("Succeeded")
    expect(lines).to_have_text(["one", "two", "three"])


def test_cancel_stops_the_command_and_keeps_its_output(front, page, run_now, tmp_path):
    run_now("endless", "sleep 600 & echo $! > pid; echo started; wait")
    expect(page.get_by_role("log")).to_contain_text("started")
    child = psutil.Process(int((tmp_path / "pid").read_text()))

    page.get_by_role("link", name="Cancel…").click()
    page.get_by_role("button", name="Cancel the run").click()

    until(lambda: not child.is_running(), 20, "the command's child has stopped")
    expect(page.locator(".verdict")).to_contain_text("Cancelled")
    expect(page.get_by_role("log")).to_contain_text("started")
    assert states_of(front, "endless") == ["cancelled"]


@pytest.mark.deep_after_first_case
def test_a_drained_machine_finishes_its_run_and_starts_the_next_after_resume(
    front, page, run_now, tmp_path
):
    run_now("active", "echo started; wait_for end")
    expect(page.get_by_role("log")).to_contain_text("started")

    # Drain the machine while its command is running.
    page.goto("nodes")
    page.get_by_role("link", name="Drain worker").click()
    page.get_by_label("Reason").fill("new disk")
    page.get_by_role("dialog").get_by_role("button", name="Drain").click()
    state = page.get_by_role("row", name="Resume worker").locator("[data-label=State]")
    expect(state).to_contain_text("Drain")  # "Drained" until it has reported the run
    expect(state).to_contain_text("new disk")

    # That command finishes, but a new run waits.
    run_now("next", "touch started")
    (tmp_path / "end").touch()
    until(lambda: states_of(front, "active") == ["succeeded"], 20, "the active run has succeeded")
    time.sleep(SEVERAL_POLLS_S)
    assert states_of(front, "next") == ["queued"]
    assert not (tmp_path / "started").exists()

    # Resume starts it.
    page.goto("nodes")
    page.get_by_role("button", name="Resume worker").click()
    until(lambda: states_of(front, "next") == ["succeeded"], 20, "the waiting run has succeeded")
    assert (tmp_path / "started").exists()
