import contextvars
import io
import json
import logging

import pytest

from everbell.config.schema import Log
from everbell.domain.errors import ConfigError
from everbell.domain.run import Run, RunKey
from everbell.ports.observer import LOG_HIDES, LOG_SUBJECT
from everbell.system import SystemClock, SystemEntropy
from everbell.telemetry.logs import reopen_files, set_up


@pytest.fixture(autouse=True)
def restore():
    root = logging.getLogger()
    before, level = root.handlers[:], root.level
    yield
    for handler in root.handlers[:]:
        if handler not in before:
            root.removeHandler(handler)
            handler.close()
    root.handlers[:] = before
    root.setLevel(level)


def test_json_lines_with_fields_and_exceptions():
    sink = io.StringIO()
    set_up(Log(format="json", level="INFO"), stream=sink)
    logging.getLogger("a.b").info("run %s", 7, extra={"job": 1})
    logging.getLogger("a.b").debug("unseen")
    try:
        raise ValueError("no")
    except ValueError:
        logging.getLogger("a").exception("bad")
    first, second = (json.loads(line) for line in sink.getvalue().splitlines())
    assert first["event"] == "run 7"
    assert first["level"] == "info"
    assert first["logger"] == "a.b"
    assert first["job"] == 1
    assert "ValueError: no" in second["exception"]


def test_a_record_that_another_handler_has_formatted_gives_the_same_line():
    sink = io.StringIO()
    set_up(Log(format="json", level="INFO"), stream=sink)
    other = logging.StreamHandler(io.StringIO())
    other.setFormatter(logging.Formatter("%(asctime)s %(message)s"))
    logging.getLogger().handlers.insert(0, other)
    logging.getLogger("a").info("run %s", 7)
    assert set(json.loads(sink.getvalue())) == {"event", "level", "logger", "timestamp"}


def test_text_levels_and_file(tmp_path):
    sink = io.StringIO()
    set_up(Log(format="text", level="WARN", file="x.log"), tmp_path, stream=sink)
    logging.getLogger("a").info("unseen")
    logging.getLogger("a").warning("seen")
    assert "seen" in sink.getvalue()
    assert "unseen" not in sink.getvalue()
    assert "seen" in (tmp_path / "x.log").read_text()


def test_a_file_in_a_new_directory_below_the_home_directory(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    path = ".keiji/logs/services/scheduler/scheduler.log"
    set_up(Log(file=f"~/{path}"), "/elsewhere", stream=io.StringIO())
    logging.getLogger("a").warning("seen")
    assert "seen" in (tmp_path / path).read_text()


def test_a_file_that_cannot_be_opened_is_a_config_error(tmp_path):
    (tmp_path / "no").touch()
    with pytest.raises(ConfigError, match="can't write the log file"):
        set_up(Log(file="no/x.log"), tmp_path, stream=io.StringIO())


async def test_clock_and_entropy():
    clock = SystemClock()
    before = clock.monotonic()
    await clock.sleep(0)
    await clock.sleep(0.01)
    assert clock.monotonic() - before >= 0.01
    assert clock.now_us() > 1_700_000_000_000_000
    entropy = SystemEntropy()
    assert len(entropy.token_bytes(16)) == 16
    assert entropy.token_bytes(16) != entropy.token_bytes(16)


def test_lines_of_the_http_server_follow_our_form():
    for name in ("uvicorn", "uvicorn.error", "uvicorn.access"):  # each earlier server changed them
        logging.getLogger(name).setLevel(logging.NOTSET)
        logging.getLogger(name).propagate = True
    sink, words = io.StringIO(), io.StringIO()
    colored = {"color_message": "Started server process [\x1b[36m%d\x1b[0m]"}
    for stream, form in ((sink, "json"), (words, "text")):
        set_up(Log(format=form), stream=stream)
        logging.getLogger("uvicorn.error").info("Started server process [%d]", 7, extra=colored)
        logging.getLogger("uvicorn.access").info('%s - "%s %s"', "127.0.0.1:1", "GET", "/jobs")
    first, second = (json.loads(line) for line in sink.getvalue().splitlines())
    assert first["event"] == "Started server process [7]"
    assert "color_message" not in first
    assert second["event"] == '127.0.0.1:1 - "GET /jobs"'
    assert "\x1b" not in words.getvalue()
    assert "color_message" not in words.getvalue()


def test_a_line_carries_the_ids_of_what_is_worked_on():
    sink = io.StringIO()
    set_up(Log(format="json"), stream=sink)
    run = Run(key=RunKey(5_000_000, 7), project_id=1, version=1, state="claimed", attempt=2)

    def work(subject):
        LOG_SUBJECT.set(subject)
        logging.getLogger("a").info("said")
        logging.getLogger("a").info("said", extra={"run_id": "another"})

    for subject in (run, "req_1"):
        contextvars.copy_context().run(work, subject)
    logging.getLogger("a").info("said")
    of_run, other, of_request, _, plain = map(json.loads, sink.getvalue().splitlines())
    assert of_run["run_id"] == "7-5000000"
    assert of_run["job_id"] == 7
    assert of_run["attempt"] == 2
    assert other["run_id"] == "another"
    assert of_request["request_id"] == "req_1"
    assert not {"run_id", "request_id"} & plain.keys()


def test_a_log_file_that_was_moved_away_is_reopened(tmp_path):
    set_up(Log(file="x.log"), tmp_path, stream=io.StringIO())
    logging.getLogger("a").info("before")
    (tmp_path / "x.log").rename(tmp_path / "x.log.1")
    logging.getLogger("a").info("between")
    reopen_files()
    logging.getLogger("a").info("after")
    assert "between" in (tmp_path / "x.log.1").read_text()
    fresh = (tmp_path / "x.log").read_text()
    assert "after" in fresh
    assert "between" not in fresh


def test_logging_continues_when_the_file_cannot_be_reopened(tmp_path):
    home = tmp_path / "logs"
    home.mkdir()
    set_up(Log(file="logs/x.log"), tmp_path, stream=io.StringIO())
    home.rename(tmp_path / "old")
    reopen_files()
    logging.getLogger("a").info("still here")
    kept = (tmp_path / "old" / "x.log").read_text()
    assert "can't reopen" in kept
    assert "still here" in kept


@pytest.mark.parametrize("form", ["text", "json"])
def test_a_traceback_shows_no_local_variables(form):
    """They hold what jobs hand to their targets, and rich, if it is installed, would show them."""
    sink = io.StringIO()
    set_up(Log(format=form), stream=sink)
    word = "SWORDFISH".lower()
    try:
        raise ValueError(len(word))
    except ValueError:
        logging.getLogger("a").exception("bad")
    assert "ValueError: 9" in sink.getvalue()
    assert word not in sink.getvalue()


@pytest.mark.parametrize("form", ["text", "json"])
def test_lines_of_a_run_do_not_show_its_secrets(form):
    sink = io.StringIO()
    set_up(Log(format=form), stream=sink)

    def work():
        LOG_HIDES.set(lambda line: line.replace("swordfish", "***"))
        try:
            raise ValueError("no swordfish")
        except ValueError:
            logging.getLogger("a").exception("%s", "a swordfish", extra={"b": "swordfish"})

    contextvars.copy_context().run(work)
    logging.getLogger("a").info("another swordfish")
    first, _, last = sink.getvalue().rpartition("another")
    assert first.count("***") == 4
    assert "swordfish" not in first
    assert "swordfish" in last


def test_the_token_of_a_ping_url_is_not_logged(monkeypatch, caplog):
    # A server of an earlier test may have switched this logger off for the whole process.
    monkeypatch.setattr(logging.getLogger("uvicorn.access"), "propagate", True)
    caplog.set_level(logging.INFO, "uvicorn.access")
    sink = io.StringIO()
    set_up(Log(format="json", level="DEBUG"), stream=sink)
    logging.getLogger("uvicorn.access").info('"GET %s HTTP/1.1" 200', f"/ping/7-{'a1' * 16}/start")
    assert json.loads(sink.getvalue())["event"] == '"GET /ping/7-***/start HTTP/1.1" 200'


def test_a_file_in_the_home_of_an_unknown_user_is_refused(tmp_path):
    with pytest.raises(ConfigError, match="home directory"):
        set_up(Log(file="~no-such-user/everbell.log"), tmp_path)
