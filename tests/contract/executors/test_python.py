"""The executor of Python functions keeps the contract in each of its modes, and some more."""

import asyncio
import importlib
import logging
import sys
import threading
from types import SimpleNamespace
from unittest import mock

import pytest
from msgspec.structs import replace

from everbell.config.schema import Execution, Python, Settings
from everbell.core.attempts import sequence
from everbell.core.attempts.functions import Functions, describe
from everbell.core.secrets.redaction import RedactedWriter, Redaction
from everbell.domain.errors import ValidationError
from everbell.domain.job import PythonAction
from everbell.executors.python.executor import PythonExecutor
from everbell.ports.executor import LeaseInDoubt
from support.contracts.executor_contract import (
    Claim,
    ExecutorContract,
    ListSink,
    assignment,
    settled,
)

TARGETS = """
import asyncio, contextvars, logging, os, subprocess, sys, time, threading
import everbell.core.attempts.functions as eb
from everbell.core.attempts.functions import Context, Skip

def show(it: Context):
    print(it.run_id, f"{it.slot:%Y-%m-%dT%H:%M:%SZ}", it.attempt, it.token)

async def ashow(context):
    show(context)

def bad(): raise ValueError("no")
async def abad(): raise ValueError("no")

def hang():
    print("ready", flush=True)
    while not eb.stopping(): time.sleep(0.01)

async def ahang():
    print("ready")
    await asyncio.sleep(60)

def phang():
    print("ready", flush=True)
    subprocess.run(["sleep", "60"])

def add(a, b=2): return {"sum": a + b}
async def aadd(a, b=2): return a + b
def odd(): return object()
def large(): return "x" * 100_000
def leave(): sys.exit(3)
def skip(): raise Skip("too early")
def none(): pass
def falsy(): return 0
def stubborn():
    GATE.wait(60)
    print("too late")
    return "late"
def talk():
    print("to out"); print("to err", file=sys.stderr)
    logging.getLogger("shop").warning("sold %d", 3)
    logging.makeLogRecord({"msg": "a copy"})
def flood():
    for number in range(20_000): print("x" * 100)
def coroutine(): return ahang()
async def threads():
    await asyncio.to_thread(print, "from a thread")
async def joins():
    context = contextvars.copy_context()
    thread = threading.Thread(target=context.run, args=(print, "from a thread"))
    thread.start()
    thread.join()
def _private(): pass
GATE, INSIDE, COUNTED = threading.Event(), 0, []
def gated():
    global INSIDE
    INSIDE += 1
    GATE.wait(10)
def count(): COUNTED.append(1)
def nothing(): sys.exit(1)
def wordy(secret): raise ValueError("x" * (eb.MAX_ERROR - 30) + secret)
def skip_with_error(): raise Skip(OSError("no files"))
def hinted(run: "Context", session: "Session" = None): return run.job
class Unprintable:
    def __str__(self): return self.missing
def log_badly():
    logging.getLogRecordFactory()("shop", 30, "", 1, "%s", (Unprintable(),), None)
def log_error():
    error = (ValueError, ValueError("no"), None)
    return logging.getLogRecordFactory()("shop", 40, "", 1, "failed", (), error).exc_text
def wild(): raise asyncio.CancelledError
class Table:
    def __bool__(self): raise ValueError("the truth value is ambiguous")
def table(): return Table()
def give_up(): sys.exit("DATABASE_URL is not set")
class Unreadable(Exception):
    def __str__(self): return self.missing
def unreadable(): raise Unreadable
def skip_file(): raise Skip("only " + chr(0xDCE9))
def repeat(secret): print((secret + " ") * 5000)
async def hang_after_group():
    try:
        async with asyncio.TaskGroup() as group: group.create_task(abad())
    except* ValueError: pass
    await asyncio.sleep(60)
"""


@pytest.fixture
def targets(tmp_path, monkeypatch):
    (tmp_path / "everbell_targets.py").write_text(TARGETS)
    monkeypatch.syspath_prepend(str(tmp_path))
    module = importlib.import_module("everbell_targets")
    yield module
    del sys.modules["everbell_targets"]


@pytest.fixture
async def executor(targets):
    functions = Functions()
    for name, value in vars(targets).items():
        if callable(value) and getattr(value, "__module__", "") == targets.__name__:
            functions.add("app", describe(f"everbell_targets:{name}", value))
    functions.add("app", describe("everbell_targets:falsy#check", targets.falsy, check=True))
    settings = Settings(
        execution=Execution(kill_grace=0.2, output_bytes=100_000),
        python=Python(allow=("everbell_targets",), threads=2, result_bytes=1000),
    )
    executor = PythonExecutor(settings, functions)
    yield executor
    await executor.close()


def of(name, **more):
    return PythonAction(function=f"everbell_targets:{name}", app="app", **more)


async def perform(executor, action, timeout_s=60.0, **run):
    sink = ListSink()
    work = assignment(action, timeout_s=timeout_s, **run)
    return await executor.run(work, asyncio.Event(), sink), sink


def received(sink):
    return dict(zip(("id", "slot", "attempt", "token"), sink.text().split(), strict=True))


class TestOnTheLoop(ExecutorContract):
    @pytest.fixture
    def rig(self, executor):
        good, bad, hanging, impossible = of("ashow"), of("abad"), of("ahang"), of("missing")
        return SimpleNamespace(
            executor=executor,
            good=good,
            bad=bad,
            hanging=hanging,
            impossible=impossible,
            received=received,
        )


class TestInThreads(ExecutorContract):
    @pytest.fixture
    def rig(self, executor):
        good, bad, hanging, impossible = of("show"), of("bad"), of("hang"), of("missing")
        return SimpleNamespace(
            executor=executor,
            good=good,
            bad=bad,
            hanging=hanging,
            impossible=impossible,
            received=received,
        )


class TestInProcesses(ExecutorContract):
    @pytest.fixture
    def rig(self, executor):
        kinds = ("show", "bad", "phang", "missing")
        good, bad, hanging, impossible = (of(name, mode="subprocess") for name in kinds)
        return SimpleNamespace(
            executor=executor,
            good=good,
            bad=bad,
            hanging=hanging,
            impossible=impossible,
            received=received,
        )


@pytest.mark.parametrize("mode", ["auto", "inline", "subprocess"])
async def test_arguments_and_the_result(executor, mode):
    outcome, sink = await perform(executor, of("add", args=(1,), kwargs={"b": 5}, mode=mode))
    assert outcome.state == "succeeded"
    assert sink.text("result") == '{"sum":6}'


async def test_async_functions_in_a_process(executor):
    _, sink = await perform(executor, of("aadd", args=(1,), mode="subprocess"))
    assert sink.text("result") == "3"


@pytest.mark.parametrize("mode", ["auto", "subprocess"])
@pytest.mark.parametrize(("name", "why"), [("odd", "not stored"), ("large", "100002 bytes")])
async def test_results_that_cannot_be_stored_are_reported(executor, mode, name, why):
    outcome, sink = await perform(executor, of(name, mode=mode))
    assert outcome.state == "succeeded"
    assert why in sink.text("err")
    assert sink.text("result") == ""


@pytest.mark.parametrize("mode", ["auto", "inline", "subprocess"])
async def test_a_skip_and_a_check_that_found_nothing(executor, mode):
    outcome, _ = await perform(executor, of("skip", mode=mode))
    assert outcome.state == "skipped"
    assert outcome.reason == "too early"
    outcome, _ = await perform(executor, of("falsy#check", mode=mode))
    assert outcome.state == "skipped"
    assert outcome.reason == "nothing_to_do"
    assert (await perform(executor, of("falsy", mode=mode)))[0].state == "succeeded"


@pytest.mark.parametrize("mode", ["auto", "subprocess"])
async def test_an_exception_is_shown_with_its_trace(executor, mode):
    outcome, sink = await perform(executor, of("bad", mode=mode))
    assert outcome.error == "ValueError: no"
    assert 'raise ValueError("no")' in sink.text("err")
    assert "python_calls" not in sink.text("err")


async def test_sys_exit_ends_the_run_and_not_the_node(executor):
    assert (await perform(executor, of("leave")))[0].error == "SystemExit: 3"
    outcome, _ = await perform(executor, of("leave", mode="subprocess"))
    assert outcome.state == "failed"
    assert outcome.code == 3


async def test_a_forgotten_async_is_reported(executor):
    outcome, _ = await perform(executor, of("coroutine"))
    assert "async def" in outcome.error


@pytest.mark.parametrize("mode", ["auto", "inline"])
async def test_what_is_printed_and_logged_belongs_to_the_run(executor, mode, capsys):
    _, sink = await perform(executor, of("talk", mode=mode))
    assert sink.text("out") == "to out\n"
    assert "to err\n" in sink.text("err")
    assert sink.text("err").count("\n") == 2
    assert "WARNING shop: sold 3" in sink.text("err")
    print("mine")
    logging.getLogger("shop").warning("mine too")
    assert capsys.readouterr().out == "mine\n"
    assert "mine" not in sink.text("out") + sink.text("err")


async def test_two_runs_at_once_do_not_mix(executor):
    pairs = await asyncio.gather(
        *(
            perform(executor, of(name), attempt=number)
            for number in (1, 2)
            for name in ("show", "ashow")
        )
    )
    assert [received(sink)["attempt"] for _, sink in pairs] == ["1", "1", "2", "2"]


@pytest.mark.parametrize("name", ["threads", "joins"])
async def test_a_thread_of_an_async_function_belongs_to_its_run(executor, name):
    _, sink = await perform(executor, of(name))
    assert sink.text() == "from a thread\n"


async def test_a_flood_is_bounded(executor):
    _, sink = await perform(executor, of("flood"))
    assert len(sink.text()) <= 2_020_000
    assert sink.text().endswith("x\n")


async def test_nothing_of_a_flood_is_dropped_if_it_is_searched(executor):
    sink, work = ListSink(), replace(assignment(of("flood"), timeout_s=60.0), is_searched=True)
    await executor.run(work, asyncio.Event(), sink)
    assert len(sink.text()) == 20_000 * 101


async def test_a_thread_cannot_be_killed_and_its_late_result_is_refused(executor, targets):
    outcome, sink = await perform(executor, of("stubborn"), timeout_s=2.0)
    assert outcome.state == "timed_out"
    assert "can't be killed" in outcome.error
    alive = [t for t in threading.enumerate() if t.name.startswith("everbell-python")]
    assert alive
    assert outcome.lingers is True
    assert len(executor.still_running()) == 1
    # Another takes its place: both threads are there for others.
    ends = await asyncio.gather(*(perform(executor, of("none")) for _ in range(2)))
    assert {one.state for one, _ in ends} == {"succeeded"}
    targets.GATE.set()
    await settled(lambda: not executor.still_running())
    assert sink.text("result") == ""
    assert "late" not in sink.text()


def test_only_synchronous_functions_in_the_node_use_a_thread(executor, targets):
    assert executor.uses_thread(of("count"))
    assert not executor.uses_thread(of("ashow"))
    for mode in ("inline", "subprocess"):
        assert not executor.uses_thread(of("count", mode=mode))
    assert not executor.uses_thread(of("unknown"))


async def test_a_call_whose_thread_is_late_needs_its_claim_again(executor, targets, monkeypatch):
    monkeypatch.setattr("everbell.executors.python.threads.FRESH_S", -1)
    claim = Claim()
    for _ in range(3):
        with pytest.raises(LeaseInDoubt):
            await perform(executor, of("count"), holds=claim)
    assert targets.COUNTED == []
    claim.sure = True
    assert (await perform(executor, of("count"), holds=claim))[0].state == "succeeded"
    assert len(targets.COUNTED) == 1
    assert claim.threads == {threading.get_ident()}


async def test_a_worker_thread_survives_every_exception(executor):
    for _ in range(5):
        outcome, _ = await perform(executor, of("wild"))
        assert outcome.state == "failed"
    assert (await perform(executor, of("none")))[0].state == "succeeded"


async def test_threads_are_bounded_and_end(executor):
    count = len(threading.enumerate())
    for _ in range(25):
        await asyncio.gather(*(perform(executor, of("add", args=(1,))) for _ in range(2)))
    assert len([t for t in threading.enumerate() if t.name.startswith("everbell-py")]) <= 4
    await executor.close()
    await settled(lambda: len(threading.enumerate()) <= count)


def test_only_registered_or_allowed_functions_may_be_called(executor):
    executor.check(PythonAction(function="everbell_targets:none"))
    for name in ("os:system", "everbell_targets:_private", "everbell_targets:sys",
                 "everbell_targets:Skip", "everbell_targets:time.sleep", "os:fork"):  # fmt: skip
        with pytest.raises(ValidationError) as caught:
            executor.check(PythonAction(function=name))
        assert caught.value.hint
    with pytest.raises(ValidationError, match="no function") as caught:
        executor.check(of("nune"))
    assert "everbell_targets:none" in caught.value.suggestions
    executor.check(of("gone", retired="no longer in the code"))


async def perform_checked(executor, check, secret="swordfish"):
    sink = ListSink()
    cancel = asyncio.Event()
    redaction = Redaction([secret])

    async def call(work, output):
        return await executor.run(work, cancel, output)

    worker = sequence.Worker(call, RedactedWriter(sink, redaction), redaction, None, cancel)
    return await sequence.perform(worker, assignment(of("aadd", args=(5,))), check, None), sink


@pytest.mark.parametrize(("check", "state"), [("bad", "succeeded"), ("nothing", "skipped")])
async def test_a_check_that_raises_in_a_process_does_not_skip_the_run(executor, check, state):
    outcome, _ = await perform_checked(executor, of(check, mode="subprocess"))
    assert outcome.state == state


async def test_the_result_of_a_check_is_no_part_of_the_runs_result(executor):
    check = PythonAction(function="everbell_targets:aadd", args=(1,))
    _, sink = await perform_checked(executor, check)
    assert sink.text("result") == "7"


async def test_the_shortened_error_of_a_check_has_no_part_of_a_secret(executor):
    secret = "swordfish-0123456789"
    _, sink = await perform_checked(executor, of("wordy", args=(secret,)), secret)
    assert "the check failed" in sink.text("err")
    assert "swordfish" not in sink.text("err")


@pytest.mark.parametrize("text", ["raise SystemExit('usage')", "{}['HOME']", "def ("])
async def test_a_module_that_fails_in_its_import_is_refused(tmp_path, monkeypatch, text):
    (tmp_path / "everbell_broken.py").write_text(text)
    monkeypatch.syspath_prepend(str(tmp_path))
    executor = PythonExecutor(Settings(python=Python(allow=("everbell_broken",))))
    with pytest.raises(BaseException, match="can't be imported") as caught:
        executor.check(PythonAction(function="everbell_broken:main"))
    assert caught.type is ValidationError


async def test_the_reason_of_a_skip_may_be_any_object(executor):
    outcome, _ = await perform(executor, of("skip_with_error"))
    assert outcome.state == "skipped"
    assert outcome.reason == "no files"


async def test_the_context_is_passed_beside_a_type_that_only_a_checker_imports(executor):
    _, sink = await perform(executor, of("hinted"))
    assert sink.text("result") == '"backup"'


@pytest.mark.parametrize("name", ["log_badly", "log_error"])
async def test_capturing_a_record_affects_neither_the_function_nor_the_record(executor, name):
    outcome, sink = await perform(executor, of(name))
    assert outcome.state == "succeeded"
    assert sink.text("result") == ""


async def test_functions_run_again_after_the_system_has_refused_threads(executor):
    with mock.patch("threading.Thread.start", side_effect=RuntimeError("can't start new thread")):
        for _ in range(3):
            with pytest.raises(RuntimeError):
                await perform(executor, of("none"), timeout_s=10)
    outcome, _ = await perform(executor, of("none"))
    assert outcome.state == "succeeded"


@pytest.mark.parametrize(
    ("name", "mode", "error"),
    [
        ("table", "subprocess", "ValueError"),
        ("give_up", "subprocess", "SystemExit"),
        ("unreadable", "subprocess", "Unreadable"),
        ("unreadable", "thread", "Unreadable"),
    ],
)
async def test_a_check_without_an_answer_lets_the_job_run(executor, targets, mode, name, error):
    check = of(name, mode=mode)
    executor._functions.add(check.app, describe(check.function, getattr(targets, name), check=True))
    outcome, sink = await perform_checked(executor, check)
    assert outcome.state == "succeeded"
    assert f"the check failed, so the job runs: {error}" in sink.text("err")


async def test_the_reason_of_a_skip_may_name_a_file_that_is_not_utf8(executor):
    outcome, _ = await perform(executor, of("skip_file", mode="subprocess"))
    assert outcome.state == "skipped"
    assert outcome.reason == "only ?"


@pytest.mark.parametrize(("keyword", "is_imported"), [("def", False), ("async def", True)])
async def test_a_subprocess_imports_asyncio_only_for_a_coroutine(
    tmp_path, monkeypatch, keyword, is_imported
):
    source = "import concurrent, sys\nconcurrent.futures.Future\n"
    source += f"{keyword} main(): print('asyncio' in sys.modules)"
    (tmp_path / "plain_script.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    executor = PythonExecutor(Settings(python=Python(allow=("plain_script",))), Functions())
    action = PythonAction(function="plain_script:main", mode="subprocess")

    try:
        outcome, sink = await perform(executor, action)
    finally:
        await executor.close()
        sys.modules.pop("plain_script", None)

    assert outcome.state == "succeeded"
    assert sink.text("out") == f"{is_imported}\n"


async def test_a_subprocess_runs_a_coroutine_beside_the_applications_signal_module(
    tmp_path, monkeypatch
):
    (tmp_path / "signal.py").write_text("raise RuntimeError('this is not the standard module')")
    (tmp_path / "plain_script.py").write_text("async def main(): print('done')")
    monkeypatch.syspath_prepend(tmp_path)
    executor = PythonExecutor(Settings(python=Python(allow=("plain_script",))), Functions())
    action = PythonAction(function="plain_script:main", mode="subprocess")

    try:
        outcome, sink = await perform(executor, action)
    finally:
        await executor.close()
        sys.modules.pop("plain_script", None)

    assert outcome.state == "succeeded", outcome.error
    assert sink.text("out") == "done\n"


def test_an_annotation_may_be_any_text():
    def purge(context, days):
        pass

    purge.__annotations__["days"] = "number of days"
    assert describe("shop:purge", purge).wants_context == "context"


async def test_a_flood_from_a_thread_is_not_cut_inside_a_secret(executor):
    secret = "".join(map(str, range(300)))
    sink = ListSink()
    work = replace(assignment(of("repeat", args=(secret,))), secrets=(secret,))
    await executor.run(work, asyncio.Event(), RedactedWriter(sink, Redaction([secret])))
    assert set(sink.text("out").split()) == {"***"}


async def test_a_function_times_out_after_a_task_of_its_group_has_failed(executor):
    attempt = asyncio.create_task(perform(executor, of("hang_after_group"), timeout_s=0.1))
    await asyncio.wait([attempt])
    assert not attempt.cancelled()
    outcome, _ = attempt.result()
    assert outcome.state == "timed_out"
