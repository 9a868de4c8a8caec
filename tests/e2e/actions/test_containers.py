"""Jobs in the containers of a real engine (Docker or Podman), which all these tests share.

An action with ``argv`` runs a command in a running container, by default in "box". An action
without it starts a stopped container. ``engine.add(name)`` runs an idle container, and
``engine.add(name, *command)`` creates a stopped one. A *sink* collects the output of an attempt.
"""

import asyncio

import pytest
from msgspec.structs import replace

from everbell.bootstrap.containers import label_reader
from everbell.config.schema import Containers, Execution, Settings
from everbell.domain.jobs.actions import ContainerAction
from everbell.executors.container.executor import ContainerExecutor
from everbell.system import SystemClock
from support.contracts.executor_contract import ExecutorContract, ListSink, assignment, settled
from support.processes.agents import AgentProcess, as_admin
from support.processes.nodes import STEADY_NODE, NodeProcess, until
from support.servers.container_engine import ContainerEngine, compose_labels
from support.servers.haproxy import haproxy

pytestmark = [pytest.mark.timeout(300), pytest.mark.xdist_group("containers")]
# Each process hides in its own way: in the background, without variables, or as another user.
STUBBORN = (
    "sleep 901 & (setsid sleep 902 &); env -i sleep 903 & (env -i sleep 904 &);"
    " su app -c 'sleep 905' & trap '' TERM; sleep 906 & sleep 0.2; echo ready; wait"
)
LARGE_DATA = "x" * 262_000


@pytest.fixture(scope="module")
def engine():
    started = ContainerEngine()
    try:
        started.add("box")
        yield started
    finally:
        started.close()


def shell(text, container="box", **fields):
    return ContainerAction(container=container, argv=("sh", "-c", text), **fields)


@pytest.fixture
def executor(engine):
    socket, execution = Containers(socket=engine.socket), Execution(kill_grace=0.3)
    return ContainerExecutor(Settings(containers=socket, execution=execution), SystemClock())


async def run(executor, action, *, attempt=1, **fields):
    """Run one attempt; return its outcome and its sink."""
    sink = ListSink()
    work = assignment(action, attempt=attempt, **fields)
    return await executor.run(work, asyncio.Event(), sink), sink


async def run_and_cancel(executor, action):
    """Cancel an attempt once it has printed "ready"; return its outcome and its sink."""
    cancel, sink = asyncio.Event(), ListSink()
    running = asyncio.ensure_future(executor.run(assignment(action, attempt=1), cancel, sink))
    await sink.seen("ready")
    cancel.set()
    return await running, sink


class TestContract(ExecutorContract):
    good = shell("echo $EVERBELL_RUN_ID $EVERBELL_SLOT $EVERBELL_ATTEMPT $EVERBELL_TOKEN")
    bad = shell("exit 3")
    hanging = shell("echo ready; sleep 900")
    impossible = shell("true", container="../images")

    @pytest.fixture
    def rig(self, executor, engine):
        self.executor = executor
        yield self
        assert engine.processes("box") == []

    def received(self, sink):
        return dict(zip(("id", "slot", "attempt", "token"), sink.text().split(), strict=True))


async def test_a_command_gets_its_user_directory_variables_and_all_data(executor):
    text = 'echo $(id -un) $PWD "$A"; echo é >&2; cat; exit 7'
    action = shell(text, user="app", cwd="/etc", env={"A": "b  c"})

    outcome, sink = await run(executor, action, data=LARGE_DATA)

    assert outcome.state == "failed"
    assert outcome.code == 7
    assert outcome.error == "exit code 7"
    assert sink.text() == f'app /etc b  c\n"{LARGE_DATA}"'
    assert sink.text("err") == "é\n"


async def test_a_command_need_not_read_its_data(executor):
    outcome, _ = await run(executor, shell("true"), data=LARGE_DATA * 8)

    assert outcome.state == "succeeded"


def assert_retryable_failure(outcome, error):
    assert outcome.state == "failed"
    assert outcome.retryable is True
    assert error in outcome.error


async def test_a_command_in_a_stopped_container_fails(executor, engine):
    engine.add("idle", "true")

    outcome, _ = await run(executor, shell("true", container="idle"))

    assert_retryable_failure(outcome, "container idle is not running")


async def test_the_start_of_an_id_does_not_name_a_container(executor, engine):
    start_of_id = engine.docker("inspect", "--format={{.Id}}", "box")[:3]

    outcome, _ = await run(executor, shell("true", container=start_of_id))

    assert_retryable_failure(outcome, "there is no container")


@pytest.mark.parametrize(
    ("action", "error"),
    [
        (shell("true", container="bo"), "there is no container bo on"),
        (ContainerAction(service="no/such"), "there is no service no/such on"),
        (ContainerAction(container="box"), "container box is already running"),
        (shell("kill -9 $$"), "exit code 137: killed, possibly because its container was stopped"),
    ],
    ids=["part of a name", "unknown service", "start of a running container", "killed command"],
)
async def test_failures_name_their_cause(executor, action, error):
    outcome, _ = await run(executor, action)

    assert_retryable_failure(outcome, error)


@pytest.mark.parametrize(
    "action",
    [ContainerAction(container="box", argv=("nosuch",)), shell("id", user="nosuch")],
    ids=["program", "user"],
)
async def test_an_unknown_program_or_user_is_named_in_the_error_or_the_output(executor, action):
    outcome, sink = await run(executor, action)

    assert outcome.state == "failed"
    assert "nosuch" in outcome.error + sink.text() + sink.text("err")


async def test_a_cancel_stops_every_process_of_its_run_and_no_other(executor, engine):
    cancel_other, sink = asyncio.Event(), ListSink()
    work = replace(assignment(shell("echo ready; exec sleep 800"), attempt=1), job_uuid="other")
    other_run = asyncio.ensure_future(executor.run(work, cancel_other, sink))
    await sink.seen("ready")

    outcome, _ = await run_and_cancel(executor, shell(STUBBORN))

    assert outcome.state == "cancelled"
    assert outcome.error == "cancelled, stopped"
    assert engine.processes("box") == ["sleep 800"]
    cancel_other.set()
    await other_run


async def test_a_command_of_another_user_can_clean_up(executor, engine):
    action = shell("trap 'echo bye; exit' TERM; sleep 900 & echo ready; wait", user="nobody")

    _, sink = await run_and_cancel(executor, action)

    assert sink.text() == "ready\nbye\n"
    assert engine.processes("box") == []


async def test_without_a_shell_the_run_says_that_its_process_may_be_left(executor, engine):
    engine.add_image("localhost/bare", without="sh")
    engine.add("bare", image="localhost/bare")
    action = ContainerAction(container="bare", argv=("ash", "-c", "echo ready; sleep 900"))

    # A cancel can't stop the command.
    outcome, _ = await run_and_cancel(executor, action)
    assert "may still be running in container bare: stopping it needs `sh`" in outcome.error

    # A retry doesn't start while the same command still runs.
    outcome, _ = await run(executor, action, attempt=2)
    assert outcome.state == "failed"
    assert outcome.retryable is False
    assert "an earlier attempt may still be running" in outcome.error

    # The retry of another command starts, without a warning.
    outcome, sink = await run(executor, replace(action, argv=("true",)), attempt=2)
    assert outcome.state == "succeeded"
    assert sink.chunks == []
    engine.remove("bare")


async def test_a_command_fails_if_its_container_is_removed(executor, engine):
    engine.add("brief")
    sink = ListSink()
    work = assignment(shell("echo ready; sleep 900", container="brief"), attempt=1)
    running = asyncio.ensure_future(executor.run(work, asyncio.Event(), sink))
    await sink.seen("ready")

    engine.remove("brief")

    outcome = await running
    assert outcome.state == "failed"


async def test_each_run_starts_the_same_stopped_container_until_it_exits(executor, engine):
    # The container prints how often it has been started.
    engine.add("batch", "sh", "-c", "echo x >> /n; wc -l < /n; echo e >&2; exit 4")

    for starts in (1, 2):
        outcome, sink = await run(executor, ContainerAction(container="batch"))

        assert outcome.code == 4
        assert sink.text() == f"{starts}\n"
        assert sink.text("err") == "e\n"


async def test_a_cancel_stops_a_started_container_with_a_terminal(executor, engine):
    engine.add("batch", "sh", "-c", "echo ready; sleep 900", options=["--tty"])

    outcome, sink = await run_and_cancel(executor, ContainerAction(container="batch"))

    assert outcome.error == "cancelled, stopped"
    assert sink.text() == "ready\r\n"
    assert "batch" not in engine.docker("ps")


async def test_a_container_that_always_restarts_is_refused(executor, engine):
    engine.add("batch", "true", options=["--restart=always"])

    outcome, _ = await run(executor, ContainerAction(container="batch"))

    assert "would never end" in outcome.error


# --- services and labels -------------------------------------------------------------------------


async def test_a_service_is_its_first_running_replica_whatever_an_image_claims(executor, engine):
    # "aa" only inherits the service's labels from its image, and replica 1 is stopped.
    engine.add_image("localhost/claims", compose_labels("site/web"))
    engine.add("aa", image="localhost/claims")
    engine.add("site-web-1", "true", labels=compose_labels("site/web"))
    engine.add("site-web-2", labels=compose_labels("site/web", 2), options=["--env=N=2"])

    _, sink = await run(executor, ContainerAction(service="site/web", argv=("sh", "-c", "echo $N")))

    assert sink.text() == "2\n"


@pytest.fixture
def bank_replicas(engine):
    """Two running replicas of bank/db, whose labels define different commands. $N is 1 or 2."""
    for number, text in ((1, "true"), (2, "echo $N")):
        labels = {"everbell.j.command": f"sh -c '{text}'"} | compose_labels("bank/db", number)
        engine.add(f"bank-{number}", labels=labels, options=[f"--env=N={number}"])
    yield
    engine.docker("rm", "--force", "bank-1", "bank-2")


def settings_with_labels(engine):
    return Settings(containers=Containers(socket=engine.socket, labels=True))


async def run_job_from_labels(engine, text):
    """Run a command in bank/db, for a job whose owner shows that labels have defined it."""
    action = ContainerAction(service="bank/db", argv=("sh", "-c", text))
    work, sink = replace(assignment(action, attempt=1), owner="containers:h"), ListSink()
    executor = ContainerExecutor(settings_with_labels(engine), SystemClock())
    return await executor.run(work, asyncio.Event(), sink), sink


async def test_a_job_from_labels_runs_only_in_a_replica_with_its_command(engine, bank_replicas):
    # Only the labels of replica 2 have this command.
    outcome, sink = await run_job_from_labels(engine, "echo $N")
    assert outcome.error == ""
    assert sink.text() == "2\n"

    # No replica has this one.
    outcome, _ = await run_job_from_labels(engine, "id")
    assert "no service bank/db with the labels of this job" in outcome.error


async def test_labels_are_read_once_for_each_service_of_swarm_or_compose(engine, bank_replicas):
    swarm_task = {"everbell.j.schedule": "@daily", "com.docker.swarm.service.name": "api"}
    engine.add("api.1.x", "true", labels=swarm_task)
    engine.add("api.2.x", "true", labels=swarm_task)
    read_labels = label_reader(settings_with_labels(engine))

    listing = await read_labels()
    engine.docker("rm", "--force", "api.1.x", "api.2.x")

    # The newest replica counts. It overrules older ones that are running with other labels.
    api, bank = listing.containers
    assert api.swarm_service == "api"
    assert api.overruled == ()
    assert bank.swarm_service == ""
    assert bank.overruled == ("bank-1",)


# --- behind a proxy ------------------------------------------------------------------------------


async def run_through(address, action, *, is_searched=False, sink=None, **fields):
    """Run an attempt through this address. ``is_searched``: the job checks its output."""
    executor = ContainerExecutor(Settings(containers=Containers(socket=address)), SystemClock())
    work = replace(assignment(action, attempt=1, timeout_s=600, **fields), is_searched=is_searched)
    sink = sink or ListSink()
    return await executor.run(work, asyncio.Event(), sink), sink


def assert_in_doubt(finished_task):
    """The attempt fails with the real cause, without an invented exit code and without a retry."""
    outcome, _ = finished_task.result()
    assert outcome.state == "failed"
    assert outcome.code in {None, 0}
    assert outcome.retryable is False
    assert "the connection to the container engine broke" in outcome.error


async def test_after_a_proxy_has_cut_the_stream_nothing_is_invented_or_repeated(engine, tmp_path):
    # A cut just before the exit looks like the end, so each program continues for a while.
    outlast_cut = "echo up; until [ -e /cut ]; do sleep .2; done; sleep 3"
    engine.add("quiet", "sh", "-c", f"{outlast_cut}; echo ERROR")
    tasks, sinks = [], []

    def start(action, **fields):
        sinks.append(ListSink())
        tasks.append(asyncio.ensure_future(run_through(address, action, sink=sinks[-1], **fields)))
        return tasks[-1]

    # Five programs start through the proxy. The end of this block cuts their streams.
    with haproxy(engine.socket, tmp_path, "mode tcp") as address:
        writes_after_cut = start(shell(f"{outlast_cut}; echo done"))
        output_is_checked = start(shell(outlast_cut), is_searched=True)
        reads_after_cut = start(shell(f"{outlast_cut}; cat >/dev/null"), data=1)
        container_is_checked = start(ContainerAction(container="quiet"), is_searched=True)
        needs_no_stream = start(shell(outlast_cut))
        await settled(lambda: all("up" in sink.text() for sink in sinks), 300)
        # Once this command has run, the engine has answered the start of "quiet".
        await run_through(engine.socket, shell("true", container="quiet"))

    # The proxy comes back on the same port, and all programs end.
    with haproxy(engine.socket, tmp_path, "mode tcp", port=int(address.rpartition(":")[2])):
        for container in ("box", "quiet"):
            await run_through(engine.socket, shell("touch /cut", container))
        await asyncio.gather(*tasks)

    # Only Podman keeps the real exit code of a command that writes to a broken stream.
    if engine.kind == "podman":
        outcome, _ = writes_after_cut.result()
        assert outcome.code == 0
    else:
        assert_in_doubt(writes_after_cut)

    # An attempt whose input or output matters can't count as a success.
    assert_in_doubt(output_is_checked)
    assert_in_doubt(reads_after_cut)
    assert_in_doubt(container_is_checked)

    # The remaining one succeeds, with a note.
    outcome, sink = needs_no_stream.result()
    assert outcome.state == "succeeded"
    assert "output may be missing" in sink.text("err")


async def test_a_command_with_data_does_not_start_behind_a_proxy_that_drops_input(engine, tmp_path):
    drop_input = "http-request del-header Upgrade"
    with haproxy(engine.socket, tmp_path, "mode http", drop_input) as address:
        outcome, _ = await run_through(address, shell("cat > /got"), data=1)
        assert outcome.error.startswith("not started:")
        assert outcome.retryable is False

        # A command without data does run, and finds no trace of the first one.
        outcome, _ = await run_through(address, shell("test ! -e /got"), is_searched=True)
        assert outcome.state == "succeeded"


async def test_behind_a_tcp_proxy_a_command_gets_its_input_and_keeps_its_code(engine, tmp_path):
    # This resembles a cut: the output ends early, and Docker also uses 126 for a broken stream.
    action = shell("cat; exec >&- 2>&-; sleep .2; exit 126")

    with haproxy(engine.socket, tmp_path, "mode tcp") as address:
        outcome, sink = await run_through(address, action, data=1)

    assert outcome.code == 126
    assert sink.text() == "1"
    assert sink.text("err") == ""


# --- nodes and agents ----------------------------------------------------------------------------


@pytest.fixture(scope="module")
def node(engine, tmp_path_factory):
    """A node on the host "here", which puts jobs from labels into the project "of-node"."""
    settings = STEADY_NODE.replace("[node]", '[node]\nhost = "here"')
    settings += f'[containers]\nsocket = "{engine.socket}"\nlabels = true\nproject = "of-node"\n'
    made = as_admin(NodeProcess(tmp_path_factory.mktemp("node"), settings))
    try:
        made.start()
        yield made
    finally:
        made.close()


@pytest.fixture(scope="module")
def agent(engine, node, tmp_path_factory):
    """The agent "edge", which uses the same engine, and the project "of-agent"."""
    node.make("/projects", {"name": "of-agent"})
    made = AgentProcess(node, tmp_path_factory.mktemp("agents") / "edge", container_jobs="of-agent")
    made.env["EVERBELL_CONTAINERS_LABELS"] = "true"
    made.env["EVERBELL_CONTAINERS_SOCKET"] = engine.socket
    try:
        yield made.start()
    finally:
        made.close()


def run_job(node, name):
    """Run a job to its end; return its run and its output."""
    output = node.cli("job", "run", name, "--wait", check=False)
    _, job = node.call("GET", f"/jobs/{name}")
    return node.runs(f"&job={job['data']['id']}")[0], output


on_node_and_agent = pytest.mark.parametrize(
    ("machine", "placement"),
    [("node", []), ("agent", ["--run-on", "host=edge"])],
    ids=["node", "agent"],
)


def create_flaky_job(node, name, placement):
    """Create a job that prints its data, its secret, and the length of that secret.

    Its first attempt fails. Its retry exits with 24, which the job accepts as a success.
    """
    status, _ = node.call("PUT", "/secrets/key", {"value": "hunter2-hunter2"})
    assert status < 300
    text = 'cat; echo " $K ${#K}"; [ $EVERBELL_ATTEMPT = 2 ] && exit 24; exit 1'
    inputs = ["--data", "[1]", "--env", "K=${secret.key}"]
    policy = ["--retries", "1", "--retry-delay", "0", "--ok-code", "24"]
    options = ["--container", "box", *placement, *inputs, *policy]
    node.cli("job", "create", name, *options, "--", "sh", "-c", text)


@on_node_and_agent
def test_a_job_gets_its_data_its_secret_and_a_retry(node, agent, machine, placement):
    create_flaky_job(node, machine, placement)

    ended, output = run_job(node, machine)

    assert ended["state"] == "succeeded"
    assert ended["attempt"] == 2
    assert ended["code"] == 24
    assert "[1] " in output, "the data arrives on standard input"
    assert " 15\n" in output, "all 15 characters of the secret arrive"
    assert "hunter2" not in output, "the secret is redacted"


@on_node_and_agent
def test_a_timeout_stops_every_process_of_a_job(engine, node, agent, machine, placement):
    name = f"slow-on-{machine}"
    create_flaky_job(node, name, placement)
    node.cli("job", "edit", name, "--timeout", "1s", "--retries", "0", "--", "sh", "-c", STUBBORN)

    ended, _ = run_job(node, name)

    assert ended["state"] == "timed_out"
    assert engine.processes("box") == []


def test_labels_become_jobs_that_outlast_their_container(engine, node, agent):
    def labeled_jobs():
        _, response = node.call("GET", "/jobs?tag=labeled")
        return response["data"]

    def add_replica(name, *, echoes):
        """Add a replica of shop/db with the job "hi"; return the jobs of the node and the agent."""
        fields = {"schedule": "@yearly", "command": f"echo {echoes}", "tags": "labeled"}
        labels = {f"everbell.hi.{key}": value for key, value in fields.items()}
        engine.add(name, image="localhost/eager", labels=labels | compose_labels("shop/db"))

        def are_both_jobs_current():
            return [job["action"]["argv"][1] for job in labeled_jobs()] == [echoes, echoes]

        until(are_both_jobs_current, 20, "both jobs")
        return labeled_jobs()

    def outputs_of_running(jobs):
        return [run_job(node, str(job["id"]))[1] for job in jobs]

    # The container's labels become a job for each machine. Its image's labels don't.
    image_labels = {"everbell.mine.schedule": "@yearly", "everbell.mine.tags": "labeled"}
    engine.add_image("localhost/eager", image_labels)
    first_jobs = add_replica("shop-db-1", echoes="first")
    places = {(job["name"], job["project"], job["run_on"]) for job in first_jobs}
    assert places == {
        ("shop-db-hi", "of-node", "host=here"),
        ("shop-db-hi", "of-agent", "host=edge"),
    }
    assert outputs_of_running(first_jobs) == ["first\n", "first\n"]

    # A replica without the job's labels appears. It lacks `echo`, so a run in it would fail.
    engine.add("shop-db-0", labels=compose_labels("shop/db", 0))
    engine.docker("exec", "shop-db-0", "rm", "/bin/echo")

    # The first container is replaced. The same jobs run the new command, and keep their history.
    engine.remove("shop-db-1")
    later_jobs = add_replica("shop_db_1", echoes="second")
    assert outputs_of_running(later_jobs) == ["second\n", "second\n"]
    run_counts = [len(node.runs(f"&job={job['id']}")) for job in first_jobs]
    assert run_counts == [2, 2]

    # `doctor` mentions the ignored labels, and that other jobs can reach the engine.
    report = node.cli("doctor", check=False)
    assert "on edge: shop/db: labels of its image are ignored: everbell.mine.schedule" in report
    assert f"ordinary commands can use {engine.socket} too" in report


def test_the_attempt_after_a_kill_stops_the_old_one_first(engine, tmp_path):
    node = NodeProcess(tmp_path, f'{STEADY_NODE}[containers]\nsocket = "{engine.socket}"\n')
    hangs_only_once = f"if [ -e /began ]; then ps; else touch /began; {STUBBORN}; fi"
    last_children = {"sleep 905", "sleep 906"}
    try:
        # The first attempt starts all of its stubborn processes.
        node.start()
        node.cli("job", "create", "j", "--container", "box", "--", "sh", "-c", hangs_only_once)
        node.cli("job", "run", "j")
        until(lambda: last_children <= set(engine.processes("box")), 20, "the first attempt")

        # The node is killed. After its restart, the next attempt leaves none of them.
        node.kill()
        node.start()
        until(lambda: node.runs()[0]["state"] == "succeeded", 30, "the next attempt")
        assert engine.processes("box") == []
    finally:
        node.close()
