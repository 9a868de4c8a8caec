"""The executor of Python functions keeps the contract in each of its modes, and some more.

The jobs call the functions in `TARGETS`, whose names say what they do. In the default mode `auto`,
an async function runs on the event loop, and any other in a thread. `inline` needs no thread, and
`subprocess` starts a process. A sink collects the streams `out` (the default), `err` and `result`.
A check is a function that runs before the job's action, and decides whether there is work.
"""

import asyncio
import importlib
import logging
import sys
import threading
import time
from types import SimpleNamespace
from unittest import mock

import pytest
from msgspec.structs import replace

from everbell.config.schema import Execution, Python, Settings
from everbell.core.attempts import sequence
from everbell.core.attempts.functions import Functions, describe
from everbell.core.secrets.redaction import RedactedWriter, Redaction
from everbell.domain.errors import ValidationError
from everbell.domain.jobs.actions import PythonAction
from everbell.executors.python.executor import PythonExecutor
from everbell.ports.executor import LeaseInDoubt
from support.contracts.executor_contract import (
    Claim,
    ExecutorContract,
    ListSink,
    assignment,
    settled,
)

THREADS = 2
MAX_THREADS = 2 * THREADS
"""Threads that are stuck in a function are replaced, up to twice the setting in total."""
FLOOD_BYTES = 20_000 * 101
"""All that `print_flood` writes: 20,000 lines of 100 characters and a line break."""

TARGETS = """
import asyncio, contextvars, logging, os, subprocess, sys, time, threading
import everbell.core.attempts.functions as eb
from everbell.core.attempts.functions import Context, Skip

# Results
def none(): pass
def _private(): pass
def add(a, b=2): return {"sum": a + b}
async def async_add(a, b=2): return a + b
def return_object(): return object()
def return_long_string(): return "x" * 100_000
def return_zero(): return 0
def return_coroutine(): return async_hang()
def return_job_name(run: "Context", session: "Session" = None): return run.job
class Table:
    def __bool__(self): raise ValueError("the truth value is ambiguous")
def return_neither_true_nor_false(): return Table()
CALLS = []
def record_call(): CALLS.append(1)

# Errors and skips
def fail(): raise ValueError("no")
async def async_fail(): raise ValueError("no")
def fail_with_long_text(end): raise ValueError("x" * (eb.MAX_ERROR - 30) + end)
def raise_cancelled(): raise asyncio.CancelledError
class Unreadable(Exception):
    def __str__(self): return self.missing
def raise_unreadable(): raise Unreadable
def exit_with_1(): sys.exit(1)
def exit_with_3(): sys.exit(3)
def exit_with_message(): sys.exit("DATABASE_URL is not set")
def skip_too_early(): raise Skip("too early")
def skip_with_os_error(): raise Skip(OSError("no files"))
def skip_with_surrogate(): raise Skip("only " + chr(0xDCE9))

# Output
def print_context(it: Context):
    print(it.run_id, f"{it.slot:%Y-%m-%dT%H:%M:%SZ}", it.attempt, it.token)
async def async_print_context(context):
    print_context(context)
def print_and_log():
    print("to out"); print("to err", file=sys.stderr)
    logging.getLogger("shop").warning("sold %d", 3)
    logging.makeLogRecord({"msg": "a copy"})
def print_flood():
    for number in range(20_000): print("x" * 100)
def print_10_mb_and_mark(path):
    for number in range(100): print("x" * 100_000)
    print("the end")
    open(path, "w").close()
def print_5000_times(word): print((word + " ") * 5000)
async def print_in_to_thread():
    await asyncio.to_thread(print, "from a thread")
async def print_in_own_thread():
    context = contextvars.copy_context()
    thread = threading.Thread(target=context.run, args=(print, "from a thread"))
    thread.start()
    thread.join()
class Unprintable:
    def __str__(self): return self.missing
def log_unprintable_value():
    logging.getLogRecordFactory()("shop", 30, "", 1, "%s", (Unprintable(),), None)
def log_error_and_return_exc_text():
    error = (ValueError, ValueError("no"), None)
    return logging.getLogRecordFactory()("shop", 40, "", 1, "failed", (), error).exc_text

# Functions that hang
def hang():
    print("ready", flush=True)
    while not eb.stopping(): time.sleep(0.01)
async def async_hang():
    print("ready")
    await asyncio.sleep(60)
def hang_in_child():
    print("ready", flush=True)
    subprocess.run(["sleep", "60"])
GATE = threading.Event()
def hang_until_gate_opens():
    GATE.wait(60)
    print("too late")
    return "late"
async def hang_after_failed_task_group():
    try:
        async with asyncio.TaskGroup() as group: group.create_task(async_fail())
    except* ValueError: pass
    await asyncio.sleep(60)
"""


@pytest.fixture
def targets(tmp_path, monkeypatch):
    """`TARGETS` as the imported module `everbell_targets`."""
    (tmp_path / "everbell_targets.py").write_text(TARGETS)
    monkeypatch.syspath_prepend(str(tmp_path))
    module = importlib.import_module("everbell_targets")
    yield module
    del sys.modules["everbell_targets"]


@pytest.fixture
async def executor(targets):
    """An executor with all targets. `return_zero` is also registered as a check."""
    functions = Functions()
    for name, value in vars(targets).items():
        if callable(value) and getattr(value, "__module__", "") == targets.__name__:
            functions.add("app", describe(f"everbell_targets:{name}", value))
    check = describe("everbell_targets:return_zero#check", targets.return_zero, check=True)
    functions.add("app", check)
    settings = Settings(
        execution=Execution(kill_grace=0.2, output_bytes=100_000),
        python=Python(allow=("everbell_targets",), threads=THREADS, result_bytes=1000),
    )
    executor = PythonExecutor(settings, functions)
    yield executor
    await executor.close()


def call_of(name, **fields):
    """Return an action that calls a function in `TARGETS`."""
    return PythonAction(function=f"everbell_targets:{name}", app="app", **fields)


async def perform(executor, action, timeout_s=60.0, **run):
    """Run one attempt of the job `backup`; return its outcome and the sink with its output."""
    sink = ListSink()
    work = assignment(action, timeout_s=timeout_s, **run)
    return await executor.run(work, asyncio.Event(), sink), sink


def printed_context(sink):
    return dict(zip(("id", "slot", "attempt", "token"), sink.text().split(), strict=True))


# --- the contract of every executor ---------------------------------------------------------------


def make_rig(executor, *, good, bad, hanging, **fields):
    """Return what `ExecutorContract` needs, from the names of targets."""
    return SimpleNamespace(
        executor=executor,
        good=call_of(good, **fields),
        bad=call_of(bad, **fields),
        hanging=call_of(hanging, **fields),
        impossible=call_of("missing", **fields),
        received=printed_context,
    )


class TestOnTheLoop(ExecutorContract):
    @pytest.fixture
    def rig(self, executor):
        return make_rig(
            executor, good="async_print_context", bad="async_fail", hanging="async_hang"
        )


class TestInThreads(ExecutorContract):
    @pytest.fixture
    def rig(self, executor):
        return make_rig(executor, good="print_context", bad="fail", hanging="hang")


class TestInProcesses(ExecutorContract):
    @pytest.fixture
    def rig(self, executor):
        return make_rig(
            executor, good="print_context", bad="fail", hanging="hang_in_child", mode="subprocess"
        )


# --- arguments and results ------------------------------------------------------------------------


@pytest.mark.parametrize("mode", ["auto", "inline", "subprocess"])
async def test_a_function_gets_its_arguments_and_its_result_is_stored(executor, mode):
    outcome, sink = await perform(executor, call_of("add", args=(1,), kwargs={"b": 5}, mode=mode))

    assert outcome.state == "succeeded"
    assert sink.text("result") == '{"sum":6}'


async def test_a_subprocess_awaits_an_async_function(executor):
    one_plus_two = call_of("async_add", args=(1,), mode="subprocess")

    _, sink = await perform(executor, one_plus_two)

    assert sink.text("result") == "3"


@pytest.mark.parametrize("mode", ["auto", "subprocess"])
@pytest.mark.parametrize(
    ("name", "why"), [("return_object", "not stored"), ("return_long_string", "100002 bytes")]
)
async def test_results_that_cannot_be_stored_are_reported(executor, mode, name, why):
    outcome, sink = await perform(executor, call_of(name, mode=mode))

    assert outcome.state == "succeeded"
    assert why in sink.text("err")
    assert sink.text("result") == ""


async def test_the_context_is_passed_beside_a_type_that_only_a_checker_imports(executor):
    """The function's other parameter has the type `Session`, which isn't defined."""
    _, sink = await perform(executor, call_of("return_job_name"))

    assert sink.text("result") == '"backup"'


def test_an_annotation_may_be_any_text():
    def purge(context, days):
        pass

    purge.__annotations__["days"] = "number of days"

    assert describe("shop:purge", purge).wants_context == "context"


# --- skips and errors -----------------------------------------------------------------------------


@pytest.mark.parametrize("mode", ["auto", "inline", "subprocess"])
async def test_a_function_that_raises_skip_is_skipped_with_its_reason(executor, mode):
    outcome, _ = await perform(executor, call_of("skip_too_early", mode=mode))

    assert outcome.state == "skipped"
    assert outcome.reason == "too early"


@pytest.mark.parametrize("mode", ["auto", "inline", "subprocess"])
async def test_a_false_result_means_nothing_to_do_only_for_a_check(executor, mode):
    as_check, _ = await perform(executor, call_of("return_zero#check", mode=mode))
    as_job, _ = await perform(executor, call_of("return_zero", mode=mode))

    assert as_check.state == "skipped"
    assert as_check.reason == "nothing_to_do"
    assert as_job.state == "succeeded"


async def test_the_reason_of_a_skip_may_be_any_object(executor):
    outcome, _ = await perform(executor, call_of("skip_with_os_error"))

    assert outcome.state == "skipped"
    assert outcome.reason == "no files"


async def test_the_reason_of_a_skip_may_name_a_file_that_is_not_utf8(executor):
    outcome, _ = await perform(executor, call_of("skip_with_surrogate", mode="subprocess"))

    assert outcome.state == "skipped"
    assert outcome.reason == "only ?"


@pytest.mark.parametrize("mode", ["auto", "subprocess"])
async def test_an_exception_is_shown_with_its_trace(executor, mode):
    outcome, sink = await perform(executor, call_of("fail", mode=mode))

    assert outcome.error == "ValueError: no"
    assert 'raise ValueError("no")' in sink.text("err")
    assert "executors/python/calls.py" not in sink.text("err")


async def test_sys_exit_ends_the_run_and_not_the_node(executor):
    in_thread, _ = await perform(executor, call_of("exit_with_3"))
    in_process, _ = await perform(executor, call_of("exit_with_3", mode="subprocess"))

    assert in_thread.error == "SystemExit: 3"
    assert in_process.state == "failed"
    assert in_process.code == 3


async def test_a_forgotten_async_is_reported(executor):
    outcome, _ = await perform(executor, call_of("return_coroutine"))

    assert "async def" in outcome.error


async def test_a_function_times_out_after_a_task_of_its_group_has_failed(executor):
    action = call_of("hang_after_failed_task_group")

    attempt = asyncio.create_task(perform(executor, action, timeout_s=0.1))
    await asyncio.wait([attempt])

    assert not attempt.cancelled()
    outcome, _ = attempt.result()
    assert outcome.state == "timed_out"


# --- output ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("mode", ["auto", "inline"])
async def test_what_is_printed_and_logged_belongs_to_the_run(executor, mode):
    _, sink = await perform(executor, call_of("print_and_log", mode=mode))

    assert sink.text("out") == "to out\n"
    assert "to err\n" in sink.text("err")
    assert "WARNING shop: sold 3" in sink.text("err")
    assert sink.text("err").count("\n") == 2, "`makeLogRecord` adds no third line"


@pytest.mark.parametrize("mode", ["auto", "inline"])
async def test_later_output_of_the_program_does_not_belong_to_the_run(executor, mode, capsys):
    _, sink = await perform(executor, call_of("print_and_log", mode=mode))

    print("mine")
    logging.getLogger("shop").warning("mine too")

    assert capsys.readouterr().out == "mine\n"
    assert "mine" not in sink.text("out") + sink.text("err")


async def test_the_output_of_concurrent_runs_does_not_mix(executor):
    runs = await asyncio.gather(
        perform(executor, call_of("print_context"), attempt=1),
        perform(executor, call_of("async_print_context"), attempt=1),
        perform(executor, call_of("print_context"), attempt=2),
        perform(executor, call_of("async_print_context"), attempt=2),
    )

    printed_attempts = [printed_context(sink)["attempt"] for _, sink in runs]
    assert printed_attempts == ["1", "1", "2", "2"]


@pytest.mark.parametrize("name", ["print_in_to_thread", "print_in_own_thread"])
async def test_a_thread_of_an_async_function_belongs_to_its_run(executor, name):
    _, sink = await perform(executor, call_of(name))

    assert sink.text() == "from a thread\n"


async def test_a_flood_that_outruns_the_event_loop_loses_its_middle(executor, tmp_path):
    printed = tmp_path / "printed"

    class SlowSink(ListSink):
        """Blocks the event loop until the function has printed everything."""

        def write(self, stream, data):
            while not printed.exists() and time.monotonic() < deadline:
                time.sleep(0.01)
            super().write(stream, data)

    sink = SlowSink()
    deadline = time.monotonic() + 20
    work = assignment(call_of("print_10_mb_and_mark", args=(str(printed),)))

    await executor.run(work, asyncio.Event(), sink)

    # The sink gets the buffer twice: before it blocks, and afterwards.
    buffer_bytes = 2 * Execution().output_bytes
    assert len(sink.text()) < 3 * buffer_bytes < 10_000_000
    assert sink.text().endswith("x\nthe end\n")


async def test_nothing_of_a_flood_is_dropped_if_it_is_searched(executor):
    sink = ListSink()
    work = replace(assignment(call_of("print_flood"), timeout_s=60.0), is_searched=True)

    await executor.run(work, asyncio.Event(), sink)

    assert len(sink.text()) == FLOOD_BYTES


async def test_a_flood_from_a_thread_is_not_cut_inside_a_secret(executor):
    secret = "".join(map(str, range(300)))
    sink = ListSink()
    work = replace(assignment(call_of("print_5000_times", args=(secret,))), secrets=(secret,))

    await executor.run(work, asyncio.Event(), RedactedWriter(sink, Redaction([secret])))

    printed_words = set(sink.text("out").split())
    assert printed_words == {"***"}


async def test_a_log_record_that_cannot_be_formatted_does_not_fail_the_function(executor):
    outcome, sink = await perform(executor, call_of("log_unprintable_value"))

    assert outcome.state == "succeeded"
    assert sink.text("result") == ""


async def test_capturing_a_log_record_does_not_change_it(executor):
    """A formatter caches the traceback in the record's `exc_text`, which the function returns."""
    outcome, sink = await perform(executor, call_of("log_error_and_return_exc_text"))

    assert outcome.state == "succeeded"
    assert sink.text("result") == "", "`exc_text` must still be None"


# --- threads --------------------------------------------------------------------------------------


def worker_threads():
    return [thread for thread in threading.enumerate() if thread.name.startswith("everbell-python")]


async def test_a_thread_cannot_be_killed_and_its_late_result_is_refused(executor, targets):
    # The run times out, but its function continues.
    outcome, sink = await perform(executor, call_of("hang_until_gate_opens"), timeout_s=2.0)
    assert outcome.state == "timed_out"
    assert "can't be killed" in outcome.error
    assert worker_threads()
    assert outcome.lingers is True
    assert len(executor.still_running()) == 1

    # Other runs succeed meanwhile.
    others = await asyncio.gather(*(perform(executor, call_of("none")) for _ in range(THREADS)))
    other_states = {other.state for other, _ in others}
    assert other_states == {"succeeded"}

    # The function prints "too late" and returns "late". Neither is stored.
    targets.GATE.set()
    await settled(lambda: not executor.still_running())
    assert sink.text("result") == ""
    assert "late" not in sink.text()


def test_only_synchronous_functions_in_the_node_use_a_thread(executor):
    assert executor.uses_thread(call_of("record_call"))
    assert not executor.uses_thread(call_of("async_print_context"))
    assert not executor.uses_thread(call_of("record_call", mode="inline"))
    assert not executor.uses_thread(call_of("record_call", mode="subprocess"))
    assert not executor.uses_thread(call_of("unknown"))


async def test_a_call_whose_thread_is_late_needs_its_claim_again(executor, targets, monkeypatch):
    # Every call counts as having waited too long for its thread.
    monkeypatch.setattr("everbell.executors.python.threads.FRESH_S", -1)
    claim = Claim()

    # While the node isn't sure that it still owns the run, the function isn't called.
    for _ in range(3):
        with pytest.raises(LeaseInDoubt):
            await perform(executor, call_of("record_call"), owns_run=claim)
    assert targets.CALLS == []

    # Once the node is sure, the function is called.
    claim.sure = True
    outcome, _ = await perform(executor, call_of("record_call"), owns_run=claim)
    assert outcome.state == "succeeded"
    assert len(targets.CALLS) == 1
    assert claim.threads == {threading.get_ident()}, "only the event loop may check the claim"


async def test_a_worker_thread_survives_every_exception(executor):
    for _ in range(MAX_THREADS + 1):
        outcome, _ = await perform(executor, call_of("raise_cancelled"))
        assert outcome.state == "failed"

    outcome, _ = await perform(executor, call_of("none"))

    assert outcome.state == "succeeded"


async def test_fifty_runs_share_a_few_threads_that_end_with_the_executor(executor):
    threads_before = len(threading.enumerate())
    action = call_of("add", args=(1,))

    for _ in range(25):
        await asyncio.gather(perform(executor, action), perform(executor, action))
    assert len(worker_threads()) <= MAX_THREADS

    await executor.close()
    await settled(lambda: len(threading.enumerate()) <= threads_before)


async def test_functions_run_again_after_the_system_has_refused_threads(executor):
    with mock.patch("threading.Thread.start", side_effect=RuntimeError("can't start new thread")):
        for _ in range(THREADS + 1):
            with pytest.raises(RuntimeError):
                await perform(executor, call_of("none"), timeout_s=10)

    outcome, _ = await perform(executor, call_of("none"))

    assert outcome.state == "succeeded"


# --- which functions may be called: `executor.check` raises for the others ------------------------


def test_a_public_function_of_an_allowed_module_is_accepted(executor):
    executor.check(PythonAction(function="everbell_targets:none"))


def test_a_retired_function_need_not_exist(executor):
    executor.check(call_of("gone", retired="no longer in the code"))


@pytest.mark.parametrize(
    "function",
    [
        pytest.param("os:system", id="system, of a module that isn't allowed"),
        pytest.param("os:fork", id="fork, of a module that isn't allowed"),
        pytest.param("everbell_targets:_private", id="a private function"),
        pytest.param("everbell_targets:sys", id="an imported module"),
        pytest.param("everbell_targets:Skip", id="an imported class"),
        pytest.param("everbell_targets:time.sleep", id="a function of an imported module"),
    ],
)
def test_only_registered_or_allowed_functions_may_be_called(executor, function):
    with pytest.raises(ValidationError) as caught:
        executor.check(PythonAction(function=function))

    assert caught.value.hint


def test_a_misspelled_function_gets_a_suggestion(executor):
    with pytest.raises(ValidationError, match="no function") as caught:
        executor.check(call_of("nune"))

    assert "everbell_targets:none" in caught.value.suggestions


@pytest.mark.parametrize("text", ["raise SystemExit('usage')", "{}['HOME']", "def ("])
async def test_a_module_that_fails_in_its_import_is_refused(tmp_path, monkeypatch, text):
    (tmp_path / "everbell_broken.py").write_text(text)
    monkeypatch.syspath_prepend(str(tmp_path))
    executor = PythonExecutor(Settings(python=Python(allow=("everbell_broken",))))

    with pytest.raises(BaseException, match="can't be imported") as caught:
        executor.check(PythonAction(function="everbell_broken:main"))

    assert caught.type is ValidationError


# --- a check before the job's action --------------------------------------------------------------


async def perform_after_check(executor, check, secret="swordfish"):
    """Run a check, and then a job that returns 7. The secret is hidden in the output."""
    sink = ListSink()
    cancel = asyncio.Event()
    redaction = Redaction([secret])

    async def call(work, output):
        return await executor.run(work, cancel, output)

    worker = sequence.Worker(call, RedactedWriter(sink, redaction), redaction, None, cancel)
    work = assignment(call_of("async_add", args=(5,)))
    return await sequence.perform(worker, work, check, expect=None), sink


async def test_a_check_that_exits_with_1_skips_the_run(executor):
    outcome, _ = await perform_after_check(executor, call_of("exit_with_1", mode="subprocess"))

    assert outcome.state == "skipped"


async def test_a_check_that_raises_in_a_process_does_not_skip_the_run(executor):
    """An exception also ends a process with exit code 1, but doesn't mean that there is no work."""
    outcome, _ = await perform_after_check(executor, call_of("fail", mode="subprocess"))

    assert outcome.state == "succeeded"


async def test_the_result_of_a_check_is_no_part_of_the_runs_result(executor):
    check_that_returns_3 = PythonAction(function="everbell_targets:async_add", args=(1,))

    _, sink = await perform_after_check(executor, check_that_returns_3)

    assert sink.text("result") == "7"


async def test_the_shortened_error_of_a_check_has_no_part_of_a_secret(executor):
    """The error is so long that it is cut in the digits of the secret."""
    secret = "swordfish-0123456789"
    check = call_of("fail_with_long_text", args=(secret,))

    _, sink = await perform_after_check(executor, check, secret)

    assert "the check failed" in sink.text("err")
    assert "swordfish" not in sink.text("err")


@pytest.mark.parametrize(
    ("name", "mode", "error"),
    [
        ("return_neither_true_nor_false", "subprocess", "ValueError"),
        ("exit_with_message", "subprocess", "SystemExit"),
        ("raise_unreadable", "subprocess", "Unreadable"),
        ("raise_unreadable", "thread", "Unreadable"),
    ],
)
async def test_a_check_without_an_answer_lets_the_job_run(executor, targets, mode, name, error):
    check = call_of(name, mode=mode)
    executor._functions.add(check.app, describe(check.function, getattr(targets, name), check=True))

    outcome, sink = await perform_after_check(executor, check)

    assert outcome.state == "succeeded"
    assert f"the check failed, so the job runs: {error}" in sink.text("err")


# --- the imports of a subprocess ------------------------------------------------------------------


async def perform_script(tmp_path, monkeypatch, source):
    """Write a module with this source, and call its `main` in a subprocess."""
    (tmp_path / "plain_script.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    executor = PythonExecutor(Settings(python=Python(allow=("plain_script",))), Functions())
    action = PythonAction(function="plain_script:main", mode="subprocess")
    try:
        return await perform(executor, action)
    finally:
        await executor.close()
        sys.modules.pop("plain_script", None)


@pytest.mark.parametrize(("keyword", "is_imported"), [("def", False), ("async def", True)])
async def test_a_subprocess_imports_asyncio_only_for_a_coroutine(
    tmp_path, monkeypatch, keyword, is_imported
):
    source = "import concurrent, sys\nconcurrent.futures.Future\n"
    source += f"{keyword} main(): print('asyncio' in sys.modules)"

    outcome, sink = await perform_script(tmp_path, monkeypatch, source)

    assert outcome.state == "succeeded"
    assert sink.text("out") == f"{is_imported}\n"


async def test_a_subprocess_runs_a_coroutine_beside_the_applications_signal_module(
    tmp_path, monkeypatch
):
    (tmp_path / "signal.py").write_text("raise RuntimeError('this is not the standard module')")

    outcome, sink = await perform_script(tmp_path, monkeypatch, "async def main(): print('done')")

    assert outcome.state == "succeeded", outcome.error
    assert sink.text("out") == "done\n"


def test_a_module_is_not_allowed_by_the_start_of_its_name(executor, tmp_path, monkeypatch):
    (tmp_path / "everbell_targets_admin.py").write_text("def wipe(): pass\n")
    monkeypatch.syspath_prepend(tmp_path)

    with pytest.raises(ValidationError):
        executor.check(PythonAction(function="everbell_targets_admin:wipe"))
