"""Jobs in the containers of a real engine, which all these tests share."""

import asyncio

import pytest
from msgspec.structs import replace

from everbell.bootstrap.containers import label_reader
from everbell.config.schema import Containers, Execution, Settings
from everbell.domain.job import ContainerAction
from everbell.executors.container.executor import ContainerExecutor
from everbell.telemetry.clock import SystemClock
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


async def run(executor, action, **fields):
    sink = ListSink()
    work = assignment(action, **{"attempt": 1} | fields)
    return await executor.run(work, asyncio.Event(), sink), sink


async def cancelled(executor, action):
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
    data = "x" * 262_000
    action = shell(text, user="app", cwd="/etc", env={"A": "b  c"})
    outcome, sink = await run(executor, action, data=data)
    assert outcome.state == "failed"
    assert outcome.code == 7
    assert outcome.error == "exit code 7"
    assert sink.text() == f'app /etc b  c\n"{data}"'
    assert sink.text("err") == "é\n"
    outcome, _ = await run(executor, shell("true"), data=data * 8)
    assert outcome.state == "succeeded", "it needn't read its input"


async def test_failures_name_their_cause(executor, engine):
    engine.add("idle", "true")
    start_of_id = engine.docker("inspect", "--format={{.Id}}", "box")[:3]
    for action, error in (
        (shell("true", "idle"), "container idle is not running"),
        (shell("true", "bo"), "there is no container bo on"),
        (shell("true", start_of_id), "there is no container"),
        (ContainerAction(service="no/such"), "there is no service no/such on"),
        (ContainerAction(container="box"), "container box is already running"),
        (shell("kill -9 $$"), "exit code 137: killed, possibly because its container was stopped"),
    ):
        outcome, _ = await run(executor, action)
        assert outcome.state == "failed"
        assert outcome.retryable is True
        assert error in outcome.error
    for action in (ContainerAction(container="box", argv=("nosuch",)), shell("id", user="nosuch")):
        outcome, sink = await run(executor, action)
        assert outcome.state == "failed"
        assert "nosuch" in outcome.error + sink.text() + sink.text("err")


async def test_a_cancel_stops_every_process_of_its_run_and_no_other(executor, engine):
    cancel, sink = asyncio.Event(), ListSink()
    twin = replace(assignment(shell("echo ready; exec sleep 800"), attempt=1), job_uuid="other")
    other = asyncio.ensure_future(executor.run(twin, cancel, sink))
    await sink.seen("ready")
    outcome, _ = await cancelled(executor, shell(STUBBORN))
    assert outcome.state == "cancelled"
    assert outcome.error == "cancelled, stopped"
    assert engine.processes("box") == ["sleep 800"]
    cancel.set()
    await other


async def test_a_command_of_another_user_can_clean_up(executor, engine):
    action = shell("trap 'echo bye; exit' TERM; sleep 900 & echo ready; wait", user="nobody")
    _, sink = await cancelled(executor, action)
    assert sink.text() == "ready\nbye\n"
    assert engine.processes("box") == []


async def test_without_a_shell_the_run_says_that_its_process_may_be_left(executor, engine):
    engine.add_image("localhost/bare", without="sh")
    engine.add("bare", image="localhost/bare")
    action = ContainerAction(container="bare", argv=("ash", "-c", "echo ready; sleep 900"))
    outcome, _ = await cancelled(executor, action)
    assert "may still be running in container bare: stopping it needs `sh`" in outcome.error
    outcome, _ = await run(executor, action, attempt=2)
    assert outcome.state == "failed"
    assert outcome.retryable is False
    assert "an earlier attempt may still be running" in outcome.error
    outcome, sink = await run(executor, replace(action, argv=("true",)), attempt=2)
    assert outcome.state == "succeeded"
    assert sink.chunks == []
    engine.remove("bare")


async def test_a_container_that_goes_away_is_no_success(executor, engine):
    engine.add("brief")
    sink = ListSink()
    work = assignment(shell("echo ready; sleep 900", "brief"), attempt=1)
    running = asyncio.ensure_future(executor.run(work, asyncio.Event(), sink))
    await sink.seen("ready")
    engine.remove("brief")
    assert (await running).state == "failed"


async def test_a_stopped_container_runs_until_it_exits_or_is_stopped(executor, engine):
    engine.add("batch", "sh", "-c", "echo x >> /n; wc -l < /n; echo e >&2; exit 4")
    for count in "12":
        outcome, sink = await run(executor, ContainerAction(container="batch"))
        assert outcome.code == 4
        assert sink.text() == f"{count}\n"
        assert sink.text("err") == "e\n"
    engine.add("batch", "sh", "-c", "echo ready; sleep 900", options=["--tty"])
    outcome, sink = await cancelled(executor, ContainerAction(container="batch"))
    assert outcome.error == "cancelled, stopped"
    assert sink.text() == "ready\r\n"
    assert "batch" not in engine.docker("ps")
    engine.add("batch", "true", options=["--restart=always"])
    outcome, _ = await run(executor, ContainerAction(container="batch"))
    assert "would never end" in outcome.error


async def test_a_service_is_its_first_running_replica_whatever_an_image_claims(executor, engine):
    engine.add_image("localhost/claims", compose_labels("site/web"))
    engine.add("aa", image="localhost/claims")
    engine.add("site-web-1", "true", labels=compose_labels("site/web"))
    engine.add("site-web-2", labels=compose_labels("site/web", 2), options=["--env=N=2"])
    _, sink = await run(executor, ContainerAction(service="site/web", argv=("sh", "-c", "echo $N")))
    assert sink.text() == "2\n"


async def test_a_labels_job_runs_only_in_a_container_that_asks_for_it(engine):
    settings = Settings(containers=Containers(socket=engine.socket, labels=True))

    async def peek(text):
        action = ContainerAction(service="bank/db", argv=("sh", "-c", text))
        work, sink = replace(assignment(action, attempt=1), owner="containers:h"), ListSink()
        outcome = await ContainerExecutor(settings, SystemClock()).run(work, asyncio.Event(), sink)
        return outcome.error or sink.text()

    for number, text in ((1, "true"), (2, "echo $N")):
        labels = {"everbell.j.command": f"sh -c '{text}'"} | compose_labels("bank/db", number)
        engine.add(f"bank-{number}", labels=labels, options=[f"--env=N={number}"])
        task = {"everbell.j.schedule": "@daily", "com.docker.swarm.service.name": "api"}
        engine.add(f"api.{number}.x", "true", labels=task)
    assert await peek("echo $N") == "2\n"
    assert "no service bank/db with the labels of this job" in await peek("id")
    found = [(it.swarm_service, it.overruled) for it in (await label_reader(settings)()).containers]
    engine.docker("rm", "--force", "bank-1", "bank-2", "api.1.x", "api.2.x")
    assert found == [("api", ()), ("", ("bank-1",))]


# --- behind a proxy ------------------------------------------------------------------------------


async def behind(address, action, *, is_searched=False, sink=None, **fields):
    executor = ContainerExecutor(Settings(containers=Containers(socket=address)), SystemClock())
    work = replace(assignment(action, attempt=1, timeout_s=600, **fields), is_searched=is_searched)
    sink = sink or ListSink()
    return await executor.run(work, asyncio.Event(), sink), sink


async def test_after_a_proxy_has_cut_the_stream_nothing_is_invented_or_repeated(engine, tmp_path):
    # A cut just before the exit looks like the end, so each program continues for a while.
    wait = "echo up; until [ -e /cut ]; do sleep .2; done; sleep 3"
    engine.add("quiet", "sh", "-c", f"{wait}; echo ERROR")
    sinks = [ListSink() for _ in range(5)]
    with haproxy(engine.socket, tmp_path, "mode tcp") as address:
        running = asyncio.gather(
            behind(address, shell(f"{wait}; echo done"), sink=sinks[0]),
            behind(address, shell(wait), is_searched=True, sink=sinks[1]),
            behind(address, shell(f"{wait}; cat >/dev/null"), data=1, sink=sinks[2]),
            behind(address, ContainerAction(container="quiet"), is_searched=True, sink=sinks[3]),
            behind(address, shell(wait), sink=sinks[4]),
        )
        await settled(lambda: all("up" in sink.text() for sink in sinks), 300)
        await behind(engine.socket, shell("true", "quiet"))  # its start is answered before this
    with haproxy(engine.socket, tmp_path, "mode tcp", port=int(address.rpartition(":")[2])):
        for container in ("box", "quiet"):
            await behind(engine.socket, shell("touch /cut", container))
        *doubtful, (plain, sink) = await running
    if engine.kind == "podman":  # it keeps the real exit code
        assert doubtful.pop(0)[0].code == 0
    for outcome, _ in doubtful:
        assert outcome.state == "failed"
        assert (outcome.code or 0) == 0
        assert outcome.retryable is False
        assert "the connection to the container engine broke" in outcome.error
    assert plain.state == "succeeded"
    assert "output may be missing" in sink.text("err")


async def test_behind_a_proxy_a_command_gets_its_input_or_does_not_start(engine, tmp_path):
    with haproxy(
        engine.socket, tmp_path, "mode http", "http-request del-header Upgrade"
    ) as address:
        outcome, _ = await behind(address, shell("cat > /got"), data=1)
        assert outcome.error[:12] == "not started:"
        assert outcome.retryable is False
        outcome, _ = await behind(address, shell("test ! -e /got"), is_searched=True)
        assert outcome.state == "succeeded"
    with haproxy(engine.socket, tmp_path, "mode tcp") as address:
        outcome, sink = await behind(
            address, shell("cat; exec >&- 2>&-; sleep .2; exit 126"), data=1
        )
        assert outcome.code == 126
        assert sink.text() == "1"
        assert sink.text("err") == ""


# --- nodes and agents ----------------------------------------------------------------------------


@pytest.fixture(scope="module")
def node(engine, tmp_path_factory):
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
    node.make("/projects", {"name": "of-agent"})
    made = AgentProcess(node, tmp_path_factory.mktemp("agents") / "edge", container_jobs="of-agent")
    made.env["EVERBELL_CONTAINERS_LABELS"] = "true"
    made.env["EVERBELL_CONTAINERS_SOCKET"] = engine.socket
    try:
        yield made.start()
    finally:
        made.close()


def ended(node, name):
    """Run a job; return its run and its output."""
    output = node.cli("job", "run", name, "--wait", check=False)
    job = node.call("GET", f"/jobs/{name}")[1]["data"]
    return node.runs(f"&job={job['id']}")[0], output


@pytest.mark.parametrize("machine", ["node", "agent"])
def test_data_secrets_retries_expect_and_timeouts(engine, node, agent, machine):
    place = ["--container", "box", *(["--run-on", "host=edge"] if machine == "agent" else [])]
    assert node.call("PUT", "/secrets/key", {"value": "hunter2-hunter2"})[0] < 300
    text = 'cat; echo " $K ${#K}"; [ $EVERBELL_ATTEMPT = 2 ] && exit 24; exit 1'
    options = ["--data", "[1]", "--env", "K=${secret.key}", "--retries", "1", "--retry-delay", "0"]
    node.cli("job", "create", machine, *place, *options, "--ok-code", "24", "--", "sh", "-c", text)
    last, output = ended(node, machine)
    assert last["state"] == "succeeded"
    assert last["attempt"] == 2
    assert last["code"] == 24
    assert "[1] " in output
    assert " 15\n" in output
    assert "hunter2" not in output

    node.cli(
        "job", "edit", machine, "--timeout", "1s", "--retries", "0", "--", "sh", "-c", STUBBORN
    )
    last, _ = ended(node, machine)
    assert last["state"] == "timed_out"
    assert engine.processes("box") == []


def test_labels_become_jobs_that_outlast_their_container(engine, node, agent):
    def jobs():
        return node.call("GET", "/jobs?tag=labeled")[1]["data"]

    def add(name, text):
        own = {"schedule": "@yearly", "command": f"echo {text}", "tags": "labeled"}
        labels = {f"everbell.hi.{key}": value for key, value in own.items()}
        engine.add(name, image="localhost/eager", labels=labels | compose_labels("shop/db"))
        until(lambda: [it["action"]["argv"][1] for it in jobs()] == [text] * 2, 20, "both jobs")
        return jobs()

    eager = {"everbell.mine.schedule": "@yearly", "everbell.mine.tags": "labeled"}
    engine.add_image("localhost/eager", eager)
    before = add("shop-db-1", "first")
    assert {(it["name"], it["project"], it["run_on"]) for it in before} == {
        ("shop-db-hi", "of-node", "host=here"),
        ("shop-db-hi", "of-agent", "host=edge"),
    }
    assert [ended(node, str(it["id"]))[1] for it in before] == ["first\n"] * 2
    engine.add("shop-db-0", labels=compose_labels("shop/db", 0))
    engine.docker("exec", "shop-db-0", "rm", "/bin/echo")  # no job may choose this replica
    engine.remove("shop-db-1")
    after = add("shop_db_1", "second")
    assert [ended(node, str(it["id"]))[1] for it in after] == ["second\n"] * 2
    assert [len(node.runs(f"&job={it['id']}")) for it in before] == [2, 2]
    found = node.cli("doctor", check=False)
    assert "on edge: shop/db: labels of its image are ignored: everbell.mine.schedule" in found
    assert f"ordinary commands can use {engine.socket} too" in found


def test_the_attempt_after_a_kill_stops_the_old_one_first(engine, tmp_path):
    settings = f'{STEADY_NODE}[containers]\nsocket = "{engine.socket}"\n'
    node = NodeProcess(tmp_path, settings)
    text = f"if [ -e /began ]; then ps; else touch /began; {STUBBORN}; fi"
    try:
        node.start()
        node.cli("job", "create", "j", "--container", "box", "--", "sh", "-c", text)
        node.cli("job", "run", "j")
        until(
            lambda: {"sleep 905", "sleep 906"} <= set(engine.processes("box")),
            20,
            "the first attempt",
        )
        node.kill()
        node.start()
        until(lambda: node.runs()[0]["state"] == "succeeded", 30, "the next attempt")
        assert engine.processes("box") == []
    finally:
        node.close()
