"""Agents as real processes, used as people use them."""

import json
import os
import shutil
import signal
from contextlib import ExitStack, closing

import pytest

from everbell.domain.agents.agents import Token
from support.processes import program
from support.processes.agents import AgentProcess, as_admin
from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.servers.rqlite_cluster import RqliteCluster
from support.versions.releases import PREVIOUS, ReleasedNode

pytestmark = [pytest.mark.timeout(240), pytest.mark.xdist_group("agents")]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with closing(as_admin(NodeProcess(tmp_path_factory.mktemp("node")))) as made:
        made.start()
        yield made


@pytest.fixture(scope="module")
def agent(node, tmp_path_factory):
    directory = tmp_path_factory.mktemp("agents") / "web1"
    with closing(AgentProcess(node, directory, labels=["role=web"])) as made:
        yield made.start()


def job(node, name, script, run_on="host=web1", **fields):
    action = {"kind": "script", "text": script, **fields.pop("action", {})}
    return node.make("/jobs", {"name": name, "action": action, "run_on": run_on, **fields})


def start(node, name, **given):
    return node.make(f"/jobs/{name}/runs", given)["id"]


def ended(node, run):
    def final():
        found = node.call("GET", f"/runs/{run}")[1]["data"]
        return found if found["state"] not in {"queued", "claimed", "running"} else None

    return until(final, 20, f"run {run} has ended")


def output(node, run):
    return node.cli("run", "logs", run, check=False)


def test_a_run_gets_its_secrets_parameters_and_data_and_hides_the_secrets(node, agent):
    node.call("PUT", "/secrets/PW", {"value": "hunter2-hunter2"})
    text = 'echo "$P ${#P} $1 $EVERBELL_JOB ${EVERBELL_JOIN:-none} $(cat)"; echo oops >&2'
    job(node, "greet", text, action={"env": {"P": "${secret.PW}"}}, data={"a": 1})
    run = ended(node, start(node, "greet", args=["arg"]))
    assert run["state"] == "succeeded"
    assert run["node"][0] == "a"
    assert run["cpu_ms"] > 0
    assert '*** 15 arg greet none {"a":1}\n' in output(node, run["id"])
    assert (agent.directory / ".everbell-agent").stat().st_mode & 0o777 == 0o600
    assert Token.parse(agent.token).secret not in (agent.directory / ".everbell-agent").read_text()


def test_retries_timeouts_checks_and_chains(node, agent):
    job(node, "after", 'echo "$EVERBELL_PARENT_STATE $EVERBELL_PARENT_OUTPUT"', "role=web")
    text = 'echo attempt $EVERBELL_ATTEMPT; [ "$EVERBELL_ATTEMPT" = 2 ] || sleep 60'
    again = {"retry": {"max": 1, "delay": 0.1}, "timeout": 1, "then": [{"job": "after"}]}
    job(node, "flaky", text, **again)
    run = ended(node, start(node, "flaky"))
    assert run["state"] == "succeeded"
    assert run["attempt"] == 2
    [follower] = until(lambda: node.runs("&job=after&state=succeeded"), 20, "the chain continues")
    assert output(node, follower["id"]).startswith("succeeded attempt 2")
    nothing = {"kind": "command", "argv": ["false"]}
    job(node, "idle", "exit 9", schedule="@every 1s", repeat=False, check=nothing)
    [skipped] = until(lambda: node.runs("&job=idle&state=skipped"), 20, "the check skips the run")
    assert skipped["reason"] == "nothing_to_do"


def test_output_is_live_and_a_run_can_be_cancelled_or_killed(node, agent):
    job(node, "long", "trap 'echo cleaned up; exit 1' TERM; echo started; sleep 600 & wait")
    run = start(node, "long")
    until(lambda: "started" in str(node.call("GET", f"/runs/{run}/output")[1]), 20, "live output")
    node.make(f"/runs/{run}/cancel", {})
    assert ended(node, run)["state"] == "cancelled"
    assert "cleaned up" in output(node, run)


def test_endless_output_is_cut_as_on_a_node(node, agent):
    job(node, "loud", "yes | head -c 3000000; echo the end")
    run = ended(node, start(node, "loud"))
    assert run["output_bytes"] == 3_000_008
    assert run["truncated"] is True
    text = output(node, run["id"])
    assert text.endswith("the end\n")
    assert f"... {3_000_008 - 1_048_576} bytes dropped ..." in text


def test_a_second_process_and_a_used_token_are_refused(node, agent, tmp_path):
    again = program.run(["agent", "start"], agent.directory)
    assert again.returncode == 6
    assert "already running in" in again.stderr
    used = program.run(["agent", "start"], tmp_path, agent.env)
    assert used.returncode == 4
    assert "everbell agent add NAME" in used.stderr
    shutil.copy(agent.directory / ".everbell-agent", tmp_path)
    before = (tmp_path / ".everbell-agent").read_text()
    wrong = Token(agent.url, "eb_unknown", "x").text
    for token, code in (("nonsense", 2), (wrong, 4)):
        done = program.run(["agent", "start"], tmp_path, {**os.environ, "EVERBELL_JOIN": token})
        assert done.returncode == code
        assert (tmp_path / ".everbell-agent").read_text() == before
    copy = program.run(["agent", "start"], tmp_path)
    assert copy.returncode == 6
    assert "another process is running as agent" in copy.stderr
    assert agent.process.poll() is None


def test_an_unencrypted_address_is_refused_before_anything_is_sent(tmp_path):
    token = Token("http://cron.example.com", "eb_key", "secret").text
    done = program.run(["agent", "start"], tmp_path, {**os.environ, "EVERBELL_JOIN": token})
    assert done.returncode == 2
    assert "--allow-http" in done.stderr


def test_a_crontab_is_bound_to_the_agent_of_its_machine_or_to_run_on(node, agent, tmp_path):
    file = tmp_path / "tab"
    file.write_text("# tidy\n0 0 1 1 * id -un\n")
    key, secret = node.headers.values()
    env = {"EVERBELL_SERVER": agent.url, "EVERBELL_API_KEY": key, "EVERBELL_API_SECRET": secret}
    done = program.run(["import", "crontab", str(file)], agent.directory, os.environ | env)
    assert done.returncode == 0, done.stderr
    node.cli("import", "crontab", str(file), "--run-on", "host=db1", "--no-take-over")
    jobs = [it for it in node.call("GET", "/jobs")[1]["data"] if it["name"].startswith("tidy")]
    assert [(it["run_on"], it["action"]["user"]) for it in jobs] == [
        ("host=web1", file.owner()),
        ("host=db1", file.owner()),
    ]
    assert output(node, ended(node, start(node, "tidy"))["id"]) == f"{file.owner()}\n"


def test_an_agent_that_is_off_is_visible_and_a_removed_one_stops(node, tmp_path):
    with closing(AgentProcess(node, tmp_path / "laptop").start()) as laptop:
        beat = tmp_path / "pid"
        job(node, "nap", f"echo $$ > {beat}; exec sleep 600", "host=laptop")
        run = start(node, "nap")
        until(beat.read_text, 20, "the command runs")
        laptop.send(signal.SIGTERM)
        assert laptop.wait() == 0
        waiting = node.call("GET", f"/runs/{run}")[1]["data"]
        assert waiting["state"] == "queued"
        assert waiting["attempt"] == 2
        assert "the agent with the label `host=laptop` has been offline since" in waiting["why"]
        assert "  laptop  offline since " in node.cli("status")
        assert "offline: laptop" in node.cli("doctor", check=False)
        beat.unlink()
        laptop.start()
        pid = int(until(beat.read_text, 20, "the run is repeated"))
        assert program.run(["agent", "remove", "laptop"], node.directory).returncode == 2
        node.cli("agent", "remove", "laptop", "--yes")
        assert laptop.wait() == 4
        assert not os.path.exists(f"/proc/{pid}")
    assert "laptop" not in node.cli("agent", "list") + node.cli("node", "list")


def runs_on_each_agent(node, name):
    job(node, "all", "true", "each role=db", schedule="@every 1s")
    until(
        lambda: [it["job"] for it in node.runs("&state=succeeded")][:2] == [f"all@{name}"] * 2,
        30,
        "the copy runs",
    )


def test_agents_work_with_rqlite(request, tmp_path):
    cluster = RqliteCluster()
    request.addfinalizer(cluster.close)
    config = f'{STEADY_NODE}[database]\nurl = "{cluster.url}"\n'
    with closing(as_admin(NodeProcess(tmp_path / "node", config))) as node:
        node.start()
        with closing(AgentProcess(node, tmp_path / "db1", labels=["role=db"]).start()):
            runs_on_each_agent(node, "db1")
        assert json.loads(node.cli("verify", "--json"))["data"]["unexplained"] == 0


def test_a_node_of_the_last_release_keeps_working_beside_agents(postgres_server, tmp_path):
    url = postgres_server.url(postgres_server.new_database())
    with ExitStack() as stack:
        old = stack.enter_context(closing(ReleasedNode(PREVIOUS, tmp_path / "cluster", url)))
        old.start()
        new = stack.enter_context(closing(old.sibling()))
        new.start()
        agent = AgentProcess(new, tmp_path / "db1", labels=["role=db"])
        stack.enter_context(closing(agent.start()))
        runs_on_each_agent(old, "db1")
        # The older node lists the agent, and gives its credential no rights.
        nodes = {it["name"]: it for it in old.call("GET", "/nodes")[1]["data"]}
        assert nodes["db1"]["state"] == "up"
        own = json.loads((agent.directory / ".everbell-agent").read_text())
        thief = old.sibling()
        thief.port, thief.headers = (
            old.port,
            {"x-api-key": own["key"], "x-secret-key": own["secret"]},
        )
        assert thief.call("GET", "/jobs")[0] == 401
        # It still runs its own jobs, and a chain from the agent reaches it.
        new.make(f"/nodes/{os.uname().nodename}:{new.port}/drain", {})
        job(old, "local", "true", "")
        job(old, "remote", "true", "host=db1", then=[{"job": "local"}])
        assert ended(old, start(old, "remote"))["state"] == "succeeded"
        [run] = until(lambda: old.runs("&job=local&state=succeeded"), 20, "the chain continues")
        assert run["node"] == nodes[f"{os.uname().nodename}:{old.port}"]["id"]
        assert old.call("GET", "/verify")[1]["data"]["unexplained"] == 0
        assert old.stop() == 0
        assert "Traceback" not in old.log()
