"""Agents as real processes, used as people use them.

Most tests share one node and its agent `web1`, which has the label `role=web`. An agent joins with
a token in EVERBELL_JOIN, and gets a credential that it keeps in the file `.everbell-agent`.
"""

import json
import os
import shutil
import signal
from contextlib import ExitStack, closing

import psutil
import pytest

from everbell.cli.messages import EXIT_AUTH, EXIT_CONFLICT, EXIT_OK, EXIT_USAGE
from everbell.domain.agents.agents import Token
from support.processes import program
from support.processes.agents import AgentProcess, as_admin
from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.servers.rqlite_cluster import RqliteCluster
from support.versions.releases import PREVIOUS, ReleasedNode

pytestmark = [pytest.mark.timeout(240), pytest.mark.xdist_group("agents")]

CREDENTIAL_FILE = ".everbell-agent"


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


def get(node, path):
    _, response = node.call("GET", path)
    return response["data"]


def create_job(node, name, script, *, run_on="host=web1", env=None, **fields):
    action = {"kind": "script", "text": script}
    if env:
        action["env"] = env
    node.make("/jobs", {"name": name, "action": action, "run_on": run_on, **fields})


def request_run(node, job, **fields):
    return node.make(f"/jobs/{job}/runs", fields)["id"]


def wait_for_end(node, run_id):
    def ended_run():
        run = get(node, f"/runs/{run_id}")
        return run if run["state"] not in {"queued", "claimed", "running"} else None

    return until(ended_run, 20, f"run {run_id} has ended")


def run_to_its_end(node, job, **fields):
    return wait_for_end(node, request_run(node, job, **fields))


def output(node, run_id):
    return node.cli("run", "logs", run_id, check=False)


# --- runs on an agent -----------------------------------------------------------------------------


@pytest.fixture
def kept_helper(node, agent, request):
    """The name of a job, and the process that its run has left on the agent."""
    name = request.node.name[:60]
    create_job(node, name, "sleep 300 & echo $!")
    run = run_to_its_end(node, name)
    helper = psutil.Process(int(output(node, run["id"]).split()[0]))
    assert helper.name() == "sleep"
    return name, helper


def test_deleting_a_job_stops_what_it_has_left_on_the_agent(node, kept_helper):
    name, helper = kept_helper

    node.cli("job", "delete", name, "--yes")

    until(lambda: not helper.is_running(), 60, "the helper has stopped")


def test_a_run_on_another_machine_stops_what_the_job_has_left(node, kept_helper):
    name, helper = kept_helper
    node.call("PATCH", f"/jobs/{name}", {"run_on": "", "action": {"text": "true"}})

    run_to_its_end(node, name)

    until(lambda: not helper.is_running(), 60, "the helper has stopped")


def test_a_run_gets_its_secrets_parameters_and_data_and_hides_the_secrets(node, agent):
    node.call("PUT", "/secrets/PW", {"value": "hunter2-hunter2"})
    # The secret, its length, the parameter, the job, the agent's token if any, and the data.
    script = 'echo "$P ${#P} $1 $EVERBELL_JOB ${EVERBELL_JOIN:-none} $(cat)"; echo oops >&2'
    create_job(node, "greet", script, env={"P": "${secret.PW}"}, data={"a": 1})

    run = run_to_its_end(node, "greet", args=["arg"])

    assert run["state"] == "succeeded"
    assert run["node"].startswith("a"), "the id of an agent begins with `a`"
    assert run["cpu_ms"] > 0
    assert '*** 15 arg greet none {"a":1}\n' in output(node, run["id"])


def test_an_attempt_that_times_out_is_retried_and_its_chain_gets_the_result(node, agent):
    print_parent = 'echo "$EVERBELL_PARENT_STATE $EVERBELL_PARENT_OUTPUT"'
    create_job(node, "after", print_parent, run_on="role=web")
    hang_at_first = 'echo attempt $EVERBELL_ATTEMPT; [ "$EVERBELL_ATTEMPT" = 2 ] || sleep 60'
    one_retry = {"max": 1, "delay": 0.1}
    create_job(node, "flaky", hang_at_first, timeout=1, retry=one_retry, then=[{"job": "after"}])

    run = run_to_its_end(node, "flaky")

    assert run["state"] == "succeeded"
    assert run["attempt"] == 2
    [follower] = until(lambda: node.runs("&job=after&state=succeeded"), 20, "the chain continues")
    assert output(node, follower["id"]).startswith("succeeded attempt 2")


def test_a_check_that_finds_no_work_skips_the_run(node, agent):
    finds_no_work = {"kind": "command", "argv": ["false"]}

    create_job(node, "idle", "exit 9", schedule="@every 1s", repeat=False, check=finds_no_work)

    [skipped] = until(lambda: node.runs("&job=idle&state=skipped"), 20, "the check skips the run")
    assert skipped["reason"] == "nothing_to_do"


def test_a_run_shows_live_output_and_can_clean_up_when_it_is_cancelled(node, agent):
    create_job(node, "long", "trap 'echo cleaned up; exit 1' TERM; echo started; sleep 600 & wait")
    run_id = request_run(node, "long")
    output_path = f"/runs/{run_id}/output"
    until(lambda: "started" in str(node.call("GET", output_path)[1]), 20, "live output")

    node.make(f"/runs/{run_id}/cancel", {})

    assert wait_for_end(node, run_id)["state"] == "cancelled"
    assert "cleaned up" in output(node, run_id)


def test_endless_output_is_cut_as_on_a_node(node, agent):
    create_job(node, "loud", "yes | head -c 3000000; echo the end")

    run = run_to_its_end(node, "loud")

    assert run["output_bytes"] == 3_000_008
    assert run["truncated"] is True
    text = output(node, run["id"])
    assert text.endswith("the end\n")
    assert "... 1951432 bytes dropped ..." in text  # all but 1 MiB


# --- joining --------------------------------------------------------------------------------------


def start_with_token(directory, token):
    return program.run(["agent", "start"], directory, {**os.environ, "EVERBELL_JOIN": token})


def test_the_credential_file_is_private_and_lacks_the_secret_of_the_token(agent):
    file = agent.directory / CREDENTIAL_FILE

    assert file.stat().st_mode & 0o777 == 0o600
    assert Token.parse(agent.token).secret not in file.read_text()


def test_a_second_process_in_the_directory_of_an_agent_is_refused(agent):
    second = program.run(["agent", "start"], agent.directory)

    assert second.returncode == EXIT_CONFLICT
    assert "already running in" in second.stderr
    assert agent.process.poll() is None, "the first process keeps running"


def test_a_used_token_is_refused(agent, tmp_path):
    second = start_with_token(tmp_path, agent.token)

    assert second.returncode == EXIT_AUTH
    assert "everbell agent add NAME" in second.stderr
    assert agent.process.poll() is None, "the first process keeps running"


def test_a_malformed_or_unknown_token_leaves_the_credential_file_unchanged(agent, tmp_path):
    file = tmp_path / CREDENTIAL_FILE
    shutil.copy(agent.directory / CREDENTIAL_FILE, file)
    credential = file.read_text()

    malformed = start_with_token(tmp_path, "nonsense")

    assert malformed.returncode == EXIT_USAGE
    assert file.read_text() == credential

    unknown = start_with_token(tmp_path, Token(agent.url, "eb_unknown", "x").text)

    assert unknown.returncode == EXIT_AUTH
    assert file.read_text() == credential
    assert agent.process.poll() is None, "the first process keeps running"


def test_a_process_with_a_copy_of_the_credential_is_refused(agent, tmp_path):
    shutil.copy(agent.directory / CREDENTIAL_FILE, tmp_path)

    second = program.run(["agent", "start"], tmp_path)

    assert second.returncode == EXIT_CONFLICT
    assert "another process is running as agent" in second.stderr
    assert agent.process.poll() is None, "the first process keeps running"


def test_an_unencrypted_address_is_refused_before_anything_is_sent(tmp_path):
    token = Token("http://cron.example.com", "eb_key", "secret").text

    refused = start_with_token(tmp_path, token)

    assert refused.returncode == EXIT_USAGE
    assert "--allow-http" in refused.stderr


# --- managing agents ------------------------------------------------------------------------------


def test_a_crontab_is_bound_to_the_agent_of_its_machine_or_to_run_on(node, agent, tmp_path):
    file = tmp_path / "tab"
    file.write_text("# tidy\n0 0 1 1 * id -un\n")
    key, secret = node.headers.values()
    env = {"EVERBELL_SERVER": agent.url, "EVERBELL_API_KEY": key, "EVERBELL_API_SECRET": secret}

    # Import the file in the agent's directory, and then on the node with --run-on.
    imported = program.run(["import", "crontab", str(file)], agent.directory, os.environ | env)
    assert imported.returncode == EXIT_OK, imported.stderr
    node.cli("import", "crontab", str(file), "--run-on", "host=db1", "--no-take-over")

    from_agent, from_node = (job for job in get(node, "/jobs") if job["name"].startswith("tidy"))
    assert from_agent["run_on"] == "host=web1"
    assert from_agent["action"]["user"] == file.owner()
    assert from_node["run_on"] == "host=db1"
    assert from_node["action"]["user"] == file.owner()

    # The first job runs as the owner of the file.
    run = run_to_its_end(node, "tidy")
    assert output(node, run["id"]) == f"{file.owner()}\n"


def test_an_agent_that_is_off_is_visible_and_a_removed_one_stops(node, tmp_path):
    with closing(AgentProcess(node, tmp_path / "laptop").start()) as laptop:
        pid_file = tmp_path / "pid"
        create_job(node, "nap", f"echo $$ > {pid_file}; exec sleep 600", run_on="host=laptop")
        run_id = request_run(node, "nap")
        until(pid_file.read_text, 20, "the command runs")

        # When the agent shuts down, its run returns to the queue and says what it waits for.
        laptop.send(signal.SIGTERM)
        assert laptop.wait() == EXIT_OK
        waiting = get(node, f"/runs/{run_id}")
        assert waiting["state"] == "queued"
        assert waiting["attempt"] == 2
        assert "the agent with the label `host=laptop` has been offline since" in waiting["why"]
        assert "  laptop  offline since " in node.cli("status")
        findings = node.cli("doctor", check=False).splitlines()
        assert any("laptop" in line and "offline" in line for line in findings)

        # When the agent is back, it repeats the run.
        pid_file.unlink()
        laptop.start()
        pid = int(until(pid_file.read_text, 20, "the run is repeated"))

        # Removing the agent needs a confirmation.
        unconfirmed = program.run(["agent", "remove", "laptop"], node.directory)
        assert unconfirmed.returncode == EXIT_USAGE

        # The removed agent ends its command, and exits.
        node.cli("agent", "remove", "laptop", "--yes")
        assert laptop.wait() == EXIT_AUTH
        assert not os.path.exists(f"/proc/{pid}")

    assert "laptop" not in node.cli("agent", "list")
    assert "laptop" not in node.cli("node", "list")


# --- other databases and releases -----------------------------------------------------------------


def check_that_db1_runs_a_job_for_each_agent(node):
    """Create the job `all` for each agent with `role=db`, and wait for two runs of db1's copy."""
    create_job(node, "all", "true", run_on="each role=db", schedule="@every 1s")

    def jobs_of_the_last_two_runs():
        return [run["job"] for run in node.runs("&state=succeeded")[:2]]

    until(lambda: jobs_of_the_last_two_runs() == ["all@db1", "all@db1"], 30, "the copy runs")


def client_with_credential_of(agent, node):
    """Return an object whose `call` goes to the node, with the credential of the agent."""
    credential = json.loads((agent.directory / CREDENTIAL_FILE).read_text())
    client = node.sibling()
    client.port = node.port
    client.headers = {"x-api-key": credential["key"], "x-secret-key": credential["secret"]}
    return client


def test_agents_work_with_rqlite(request, tmp_path):
    cluster = RqliteCluster()
    request.addfinalizer(cluster.close)
    config = f'{STEADY_NODE}[database]\nurl = "{cluster.url}"\n'
    with closing(as_admin(NodeProcess(tmp_path / "node", config))) as node:
        node.start()

        with closing(AgentProcess(node, tmp_path / "db1", labels=["role=db"]).start()):
            check_that_db1_runs_a_job_for_each_agent(node)

        verified = json.loads(node.cli("verify", "--json"))["data"]
        assert verified["unexplained"] == 0


def test_a_node_of_the_last_release_keeps_working_beside_agents(postgres_server, tmp_path):
    url = postgres_server.url(postgres_server.new_database())
    host = os.uname().nodename
    with ExitStack() as stack:
        # An old and a new node share the database. The agent `db1` joins the new node.
        old = stack.enter_context(closing(ReleasedNode(PREVIOUS, tmp_path / "cluster", url)))
        old.start()
        new = stack.enter_context(closing(old.sibling()))
        new.start()
        agent = AgentProcess(new, tmp_path / "db1", labels=["role=db"])
        stack.enter_context(closing(agent.start()))

        # The old node can create jobs for the agent, and lists the agent.
        check_that_db1_runs_a_job_for_each_agent(old)
        nodes = {listed["name"]: listed for listed in get(old, "/nodes")}
        assert nodes["db1"]["state"] == "up"

        # The old node gives the agent's credential no access to the API.
        status, _ = client_with_credential_of(agent, old).call("GET", "/jobs")
        assert status == 401

        # With the new node drained, a chain that begins on the agent continues on the old node.
        old_id = nodes[f"{host}:{old.port}"]["id"]
        new.make(f"/nodes/{host}:{new.port}/drain", {})
        create_job(old, "local", "true", run_on="")
        create_job(old, "remote", "true", run_on="host=db1", then=[{"job": "local"}])
        assert run_to_its_end(old, "remote")["state"] == "succeeded"
        [local] = until(lambda: old.runs("&job=local&state=succeeded"), 20, "the chain continues")
        assert local["node"] == old_id

        # The old node accounts for every run, and shuts down cleanly.
        assert get(old, "/verify")["unexplained"] == 0
        assert old.stop() == EXIT_OK
        assert "Traceback" not in old.log()
