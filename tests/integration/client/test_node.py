"""Both Python clients against a real node.

A test with `client` or `face` runs twice: with `Client`, and with `AsyncClient`. A call on `client`
waits for its result, and turns pages and streams into a list. `face.do(function)` does the same for
a chain of calls. All tests share the node, so they give their objects unique names.
"""

import os
import subprocess
import sys
import threading
from datetime import UTC, datetime, timedelta
from operator import attrgetter
from uuid import uuid4

import pytest
from msgspec.structs import replace

from everbell.client import (
    AsyncClient,
    Client,
    CommandAction,
    Conflict,
    End,
    Forbidden,
    HttpAction,
    Invalid,
    InvalidSchedule,
    JobIn,
    JobPatch,
    NotFound,
    Output,
    ScriptAction,
    Unauthenticated,
    VersionMismatch,
    WaitTimeout,
)
from everbell.client.records import Expect

pytestmark = pytest.mark.timeout(120)
TOMORROW = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
YESTERDAY = TOMORROW - timedelta(days=2)
TRUE = CommandAction(argv=("true",))


class Blocking:
    """Turns a call such as `.jobs.get(1)` into `face.do(lambda c: c.jobs.get(1))`."""

    def __init__(self, face, *path):
        self._face = face
        self._path = path

    def __getattr__(self, name):
        return Blocking(self._face, *self._path, name)

    def __call__(self, *args, **kwargs):
        method = attrgetter(".".join(self._path))(self._face.client)
        return self._face.do(lambda _: method(*args, **kwargs))


@pytest.fixture
def client(face):
    return Blocking(face)


def unique(word):
    return f"{word}-{uuid4().hex[:8]}"


def script(text, **fields):
    """Return a new job that runs a shell script."""
    return JobIn(name=unique("job"), action=ScriptAction(text=text), **fields)


# --- jobs and projects ----------------------------------------------------------------------------


def test_a_job_is_found_by_id_uuid_name_and_record_until_it_is_deleted(client):
    project = client.projects.create(unique("project"))
    name = unique("naïve name, 100% & more?#")
    job = client.jobs.create(JobIn(name=name, project=project.uuid, action=TRUE))

    for key in (job.id, job.uuid, name, job):
        assert client.jobs.get(key) == job
    assert client.jobs.get(name, project=project) == job

    client.jobs.delete(job, if_match=job.etag)

    with pytest.raises(NotFound) as caught:
        client.jobs.get(job)
    assert caught.value.code == "not_found"
    assert caught.value.request_id
    client.projects.delete(project)


def test_seven_jobs_are_created_at_once_and_listed_in_pages_of_three(client, face):
    project = client.projects.create(unique("project"))
    names = [unique("job") for _ in range(7)]

    jobs = client.jobs.create([JobIn(name=name, project=project.id, action=TRUE) for name in names])
    pages = face.do(lambda c: c.jobs.list(project=project, limit=3).pages())
    last_page = face.do(lambda c: c.jobs.list(project=project, limit=3, offset=6).first())

    assert [job.name for job in jobs] == names
    assert client.jobs.list(project=project, limit=3) == jobs
    assert [len(page.items) for page in pages] == [3, 3, 1]
    assert [page.offset for page in pages] == [0, 3, 6]
    assert [page.total for page in pages] == [7, 7, 7]
    assert last_page.items == jobs[6:]
    assert client.jobs.list(project=project, enabled=False) == []


def test_a_patch_changes_only_its_fields_and_a_replacement_restores_them(client):
    original = client.jobs.create(script("true", timeout=5, tags=["a"]))

    patched = client.jobs.change(original, JobPatch(timeout=60, tags=None), if_match=original.etag)
    restored = client.jobs.replace(original, original)

    assert patched.timeout == 60
    assert patched.tags == ()
    assert patched.action == original.action
    assert restored.timeout == 5
    assert restored.tags == ("a",)


def test_an_outdated_record_is_refused_only_with_its_etag(client):
    outdated = client.jobs.create(script("true"))
    client.jobs.change(outdated, JobPatch(timeout=60))

    with pytest.raises(VersionMismatch, match="read the job again"):
        client.jobs.disable(outdated, if_match=outdated.etag)

    assert not client.jobs.disable(outdated).enabled
    assert client.jobs.enable(outdated).enabled
    assert client.jobs.resolve(outdated).parked == ""


@pytest.mark.parametrize(
    "send",
    [
        pytest.param(lambda jobs, job, new: jobs.create(new), id="create"),
        pytest.param(lambda jobs, job, new: jobs.create([new]), id="create many"),
        pytest.param(lambda jobs, job, new: jobs.apply([new]), id="apply"),
        pytest.param(
            lambda jobs, job, new: jobs.replace(job, replace(job, name=new.name)), id="replace"
        ),
        pytest.param(
            lambda jobs, job, new: jobs.change(job, JobPatch(name=new.name, expect=new.expect)),
            id="change",
        ),
    ],
)
def test_an_expectation_needs_only_one_rule(client, send):
    job = client.jobs.create(script("true", expect={"codes": [0, 24]}))
    new = script("true", expect=Expect(codes=(0, 24)))

    send(client.jobs, job, new)

    assert client.jobs.get(new.name).expect == Expect(codes=(0, 24))


def test_a_project_is_changed_and_deleted_only_with_its_current_etag(client):
    created = client.projects.create(unique("project"), description="old")
    old = client.projects.get(created.name)

    new = client.projects.change(old, description="new", if_match=old.etag)

    assert new.name == created.name
    assert new.description == "new"
    with pytest.raises(VersionMismatch):
        client.projects.replace(old, "other", if_match=old.etag)
    client.projects.delete(created, if_match=new.etag)


def test_the_etag_of_a_listed_project_is_refused_with_the_advice_to_get_it(client):
    created = client.projects.create(unique("project"))
    [listed] = [project for project in client.projects.list() if project.id == created.id]

    with pytest.raises(ValueError, match="get"):
        client.projects.delete(listed, if_match=listed.etag)


def test_a_second_project_with_the_same_name_is_a_conflict(client):
    project = client.projects.create(unique("project"))

    with pytest.raises(Conflict):
        client.projects.create(project.name)


def test_wrong_fields_are_named(client):
    bad = {"name": " x", "action": {"kind": "http", "url": "ftp://x"}, "timeout": -1}

    with pytest.raises(Invalid) as caught:
        client.jobs.create(bad)

    error = caught.value
    assert len(error.fields) >= 2
    assert len(error.where) == len(error.fields)
    assert all(field.message for field in error.fields)


@pytest.mark.parametrize("name", ["", ".", "..", "a/enable"])
def test_names_that_no_address_can_carry_are_refused(client, name):
    with pytest.raises(ValueError, match="use the id"):
        client.jobs.get(name)


def test_apply_plans_stores_and_removes_the_jobs_of_an_owner(client):
    owner = unique("owner")
    kept = script("true", schedule="0 5 * * *")
    dropped = script("true")

    plan = client.jobs.apply([kept, dropped], owner=owner, plan=True, days=2)
    first = client.jobs.apply([kept, dropped], owner=owner)
    repeated = client.jobs.apply([kept, dropped], owner=owner)
    shortened = client.jobs.apply([kept], owner=owner)

    assert plan.applied is False
    assert plan.added == 2
    assert [step.what for step in plan.steps] == ["add", "add"]
    assert first.applied
    assert repeated.unchanged == 2
    assert shortened.removed == 1
    assert client.jobs.get(kept.name).owner == owner


def test_a_record_is_not_taken_for_a_job_that_is_named_like_its_id(client):
    job = client.jobs.create(script("true"))
    namesake = client.jobs.create(JobIn(name=str(job.id), action=TRUE))

    run = client.jobs.run(job, project=job.project, at="2h")
    [listed] = client.runs.list(job=job, project=job.project)

    assert run.job_id == job.id
    assert listed.id == run.id
    client.jobs.delete(job, project=job.project)
    client.jobs.delete(namesake)  # fails if the first deletion has hit the namesake


# --- runs -----------------------------------------------------------------------------------------


def test_a_run_is_followed_to_its_end(client):
    text = "for i in 1 2 3; do echo line $i ü; sleep 0.1; done; echo oops >&2; exit 3"
    job = client.jobs.create(script(text))
    run = client.jobs.run(job, reason="by hand")

    # The stream has the pieces of the output, and then the result.
    *pieces, end = client.runs.follow(run)
    stdout = "".join(piece.text for piece in pieces if piece.stream == "out")
    assert stdout == "line 1 ü\nline 2 ü\nline 3 ü\n"
    assert isinstance(end, End)
    assert end.run.state == "failed"
    assert end.run.code == 3
    assert end.run.reason == "by hand"

    # A stream can resume after a piece.
    first_piece, *later_pieces = pieces
    resumed = client.runs.follow(run, after=first_piece.id)
    resumed_pieces = [event for event in resumed if isinstance(event, Output)]
    assert resumed_pieces == later_pieces

    # The stored output has stdout and stderr, and can be read from an offset in bytes.
    output = client.runs.output(run)
    assert output.decode() == "line 1 ü\nline 2 ü\nline 3 ü\noops\n"
    assert client.runs.output(run.id, offset=10) == output[10:]

    # The run has ended, so it can't be cancelled.
    assert client.runs.wait(run).ended
    with pytest.raises(Conflict):
        client.runs.cancel(run)


def test_all_attempts_are_followed_unless_one_is_chosen(client):
    job = client.jobs.create(script("echo try; exit 1", retry={"max": 1, "delay": 0.2}))
    run = client.jobs.run(job)

    ended = client.runs.wait(run, timeout=20)
    *of_all, _ = client.runs.follow(run)
    *of_first, _ = client.runs.follow(run, attempt=1)

    assert ended.attempt == 2
    assert len(ended.attempts) >= 1
    assert [(piece.attempt, piece.text) for piece in of_all] == [(1, "try\n"), (2, "try\n")]
    assert [(piece.attempt, piece.text) for piece in of_first] == [(1, "try\n")]


def test_a_long_run_is_cancelled_retried_and_listed(client):
    job = client.jobs.create(script("sleep 60"))
    run = client.jobs.run(job)

    # Waiting times out until the run is cancelled.
    with pytest.raises(WaitTimeout):
        client.runs.wait(run, timeout=0.3)
    client.runs.cancel(run)
    assert client.runs.wait(run, timeout=20).state == "cancelled"

    # A retry is a new run. Cancel it too.
    retry = client.runs.retry(run)
    assert retry.id != run.id
    client.runs.cancel(retry)
    client.runs.wait(retry, timeout=20)

    # The list has both runs, although a page has only one. Neither is later than now.
    cancelled = client.runs.list(job=job, state=["cancelled"], limit=1)
    assert {listed.id for listed in cancelled} == {run.id, retry.id}
    assert client.runs.list(job=job, start=datetime.now(UTC), trigger="manual") == []


def test_two_requests_with_the_same_idempotency_key_make_one_run(client):
    job = client.jobs.create(script("true"))
    key = uuid4().hex

    first = client.jobs.run(job, idempotency_key=key)
    second = client.jobs.run(job, idempotency_key=key)

    assert first.id == second.id


# --- holds, and slots (the planned times of a job) ------------------------------------------------


@pytest.fixture
def daily_job(client):
    """A job that is due each day at 03:00."""
    return client.jobs.create(JobIn(name=unique("job"), action=TRUE, schedule="0 3 * * *"))


def test_the_hold_of_a_job_is_listed_with_its_reason(client, daily_job):
    hold = client.jobs.hold(daily_job, reason="repairs")

    assert hold.scope == "job"
    assert hold.target_id == daily_job.id
    assert hold.reason == "repairs"
    assert hold in client.holds.list()

    client.holds.release(hold, "skip")
    assert hold.id not in {listed.id for listed in client.holds.list()}


def test_a_hold_can_have_an_end(client, daily_job):
    hold = client.holds.create("job", daily_job, until=TOMORROW, then="once")

    assert hold.until == TOMORROW

    client.holds.release(hold.id, "skip")
    assert hold.id not in {listed.id for listed in client.holds.list()}


def test_skip_next_skips_the_first_of_the_next_slots(client, daily_job):
    first_slot, *_ = client.jobs.next(daily_job, n=3)

    result = client.jobs.skip_next(daily_job, reason="holiday")

    assert result.skipped.slot == first_slot.at
    assert result.skipped.state == "skipped"


def test_run_instead_starts_a_run_now_even_after_a_skip(client, daily_job):
    client.jobs.skip_next(daily_job)

    run = client.jobs.run_instead(daily_job).instead

    assert run is not None
    assert client.runs.wait(run, timeout=20).state == "succeeded"


def test_a_simulation_reports_the_outage_and_the_slots_around_it(client, daily_job):
    simulation = client.jobs.simulate("02:00-05:00", date=TOMORROW.date(), job=daily_job, takes=60)

    [outage] = simulation.outages
    [fate] = simulation.jobs
    assert outage.start.hour == 2
    assert simulation.takes == 60
    assert simulation.next is None
    assert fate.job == daily_job.name
    assert sum(fate.counts.values()) >= 3  # the slots before, in and after the outage


# Both ends count. Without the second, a test at 03:00:00 would have four daily slots.
THREE_PAST_DAYS = {"start": YESTERDAY - timedelta(days=3, seconds=-1), "end": YESTERDAY}


def test_a_backfill_lists_its_slots_in_a_dry_run_and_then_runs_at_most_max(client, daily_job):
    dry_run = client.jobs.backfill(daily_job, dry_run=True, **THREE_PAST_DAYS)
    backfill = client.jobs.backfill(daily_job, max=2, reason="new", **THREE_PAST_DAYS)

    assert dry_run.started is False
    assert [slot.run for slot in dry_run.slots] == [None, None, None]
    assert backfill.started is True
    assert backfill.more == 1
    states = [client.runs.wait(slot.run, timeout=30).state for slot in backfill.slots]
    assert states == ["succeeded", "succeeded"]


def test_why_gives_a_verdict_and_the_next_slot_of_a_new_job(client):
    job = client.jobs.create(script("true", schedule="@every 1h"))

    why = client.jobs.why(job)

    assert why.job == job.name
    assert why.verdict != ""
    assert why.after is not None


def test_verify_finds_nothing_unexplained_for_a_new_job(client):
    job = client.jobs.create(script("true", schedule="@every 1h"))

    report = client.runs.verify(job=job)

    assert report.jobs == 1
    assert report.unexplained == 0
    assert report.next is None
    assert report.start < report.end


def test_a_preview_marks_a_slot_that_the_clock_change_skips(client):
    # On 28 March 2027, Berlin's clocks jump from 02:00 to 03:00, which is 01:00 UTC.
    day_before = datetime(2027, 3, 27, 12, tzinfo=UTC)

    preview = client.schedules.preview(
        "30 2 * * *", timezone="Europe/Berlin", n=1, after=day_before
    )

    [slot] = preview.next
    assert slot.at.isoformat() == "2027-03-28T01:00:00+00:00"
    assert slot.mark == "after_gap"
    assert preview.clock_changes[0].after == 7200  # the new offset from UTC, in seconds


def test_an_invalid_schedule_has_the_position_of_the_error_and_a_hint(client):
    with pytest.raises(InvalidSchedule) as caught:
        client.schedules.preview("0 25 * * *")

    error = caught.value
    assert error.position == 2
    assert error.text == "0 25 * * *"
    assert error.where == ("/schedule",)
    assert error.hint == "use 0 to 23"


# --- credentials, limits and secrets --------------------------------------------------------------


@pytest.fixture
def read_key(client):
    """A new credential that may only read."""
    return client.credentials.create(name=unique("ci"), scopes=["read"], expires_in=3600)


@pytest.fixture
def reader_face(make_face, node, read_key):
    """A second client, which uses `read_key`."""
    return make_face(f"http://127.0.0.1:{node.port}", read_key.api_key, read_key.api_secret)


def test_no_repr_shows_the_secret_of_a_key(read_key, reader_face):
    assert read_key.api_secret
    assert read_key.api_secret not in repr(read_key)
    assert read_key.api_secret not in repr(reader_face.client)
    assert read_key.api_secret not in repr(vars(reader_face.client))


def test_a_read_key_lists_jobs_but_creates_no_project(reader_face):
    reader = Blocking(reader_face)

    reader.jobs.list()  # raises if the key may not read
    with pytest.raises(Forbidden):
        reader.projects.create(unique("project"))


def test_a_rotation_without_grace_ends_the_old_secret(client, read_key, reader_face):
    reader = Blocking(reader_face)
    reader.jobs.list()

    rotated = client.credentials.rotate(read_key.id, grace=0)

    assert rotated.api_secret != read_key.api_secret
    with pytest.raises(Unauthenticated):
        reader.jobs.list()


def test_a_revoked_key_is_refused_but_stays_listed(client, read_key, reader_face):
    reader = Blocking(reader_face)
    reader.jobs.list()

    client.credentials.revoke(read_key.uuid)

    with pytest.raises(Unauthenticated):
        reader.jobs.list()
    assert client.credentials.get(read_key.id).archived
    listed_ids = {key.id for key in client.credentials.list(limit=2)}
    assert read_key.id in listed_ids


def test_a_limit_shows_its_size_and_counts_its_jobs(client):
    name = unique("database")
    client.jobs.create(script("true", limits=[name]))

    created = client.limits.set(name, 3, project="default")
    stored = client.limits.get(name, project="default")

    assert created.most == 3
    assert stored.most == 3
    assert stored.jobs == 1
    assert stored.active == 0
    assert stored in client.limits.list(project="default")
    client.limits.delete(name, project="default")


def test_a_secret_keeps_its_hosts_when_it_is_rotated(client):
    name = unique("key")

    created = client.secrets.set(name, "swordfish", hosts=["a.example"])
    rotated = client.secrets.rotate(name, "marlin")

    assert created.name == name
    assert created.project == "default"
    assert created.hosts == ("a.example",)
    assert rotated.hosts == ("a.example",)
    assert client.secrets.get(name) in client.secrets.list()


def test_a_deleted_secret_cannot_be_rotated(client):
    name = unique("key")
    client.secrets.set(name, "swordfish")

    client.secrets.delete(name)

    with pytest.raises(NotFound):
        client.secrets.rotate(name, "marlin")


# --- the node, and the clients themselves ---------------------------------------------------------


def test_the_node_reports_its_health_its_api_and_its_state(client):
    [listed_node] = client.nodes.list()

    assert client.health.live().status == "ok"
    assert client.health.ready().status == "ready"
    assert client.health.openapi()["openapi"] == "3.1.0"
    assert listed_node.state


def test_the_audit_log_starts_with_the_latest_change(client, face):
    job = client.jobs.create(script("true"))

    [entry] = face.do(lambda c: c.audit.list(limit=1).first()).items

    assert entry.what == "job.create"
    assert entry.target == str(job.id)


def test_four_threads_share_a_client(node):
    keys = (node.headers["x-api-key"], node.headers["x-secret-key"])
    statuses = []

    def ask_twenty_times(client):
        statuses.extend(client.health.live().status for _ in range(20))

    with Client(f"http://127.0.0.1:{node.port}", *keys) as client:
        threads = [threading.Thread(target=ask_twenty_times, args=[client]) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    assert statuses == ["ok"] * 80


@pytest.fixture
def credentials_in_environment(node, monkeypatch):
    monkeypatch.setenv("EVERBELL_SERVER", f"127.0.0.1:{node.port}")
    monkeypatch.setenv("EVERBELL_API_KEY", node.headers["x-api-key"])
    monkeypatch.setenv("EVERBELL_API_SECRET", node.headers["x-secret-key"])


def test_server_and_credentials_come_from_the_environment(credentials_in_environment):
    with Client() as client:
        page = client.projects.list().first()

    assert page.limit > 0


def test_a_key_of_the_caller_never_gets_the_secret_of_the_environment(credentials_in_environment):
    with pytest.raises(ValueError, match="belong together"):
        Client(api_key="mine")


@pytest.mark.parametrize("name", ["Client", "AsyncClient"])
def test_the_client_imports_none_of_the_server(name):
    program = (
        f"import sys; from everbell.client import {name}\n"
        "print([m for m in sys.modules if m.startswith('everbell.') and 'client' not in m])\n"
    )

    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, env={**os.environ}
    )

    assert done.stdout == "['everbell.tls']\n", done.stderr


def test_an_unknown_action_is_kept(node):
    from everbell.client.base import Action, OtherAction
    from everbell.client.wire import _decode_action, _encode_other

    value = {"kind": "quantum", "bits": 3}

    action = _decode_action(Action, value)

    assert action == OtherAction(value)
    assert action.kind == "quantum"
    assert _encode_other(action) == value


def test_the_repr_of_a_client_has_the_address_of_its_api():
    with_path = Client("https://bell.example/base/api/v1/", "k", "s")

    assert repr(with_path) == "Client('https://bell.example/base/api/v1')"
    assert repr(AsyncClient("h:1")) == "AsyncClient('http://h:1/api/v1')"


def test_an_http_action_posts_by_default():
    assert HttpAction(url="x").method == "POST"
