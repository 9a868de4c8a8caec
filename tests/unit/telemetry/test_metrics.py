"""What a node counts, and how it shows that to Prometheus.

`scrape` reads the metrics as Prometheus does, and `value` picks a sample by its name (without
`everbell_`) and labels. All runs are due at `SLOT`. The database answers a result with `STORED`, or
with `STALE` if the run is no longer this node's.
"""

import re
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from everbell.domain.errors import NotFoundError, StoreUnavailable
from everbell.domain.health.long_run import LongRun
from everbell.domain.jobs.actions import CommandAction, HttpAction
from everbell.domain.ledger.decision import Decision, UnclaimedSlot
from everbell.domain.run import Outcome, Run, RunKey
from everbell.domain.times import US
from everbell.ports.store import Decided, Finish, Finished
from everbell.system import SystemClock
from everbell.telemetry.instruments import MeteredStore
from everbell.telemetry.metrics import (
    MAX_JOBS,
    Exposition,
    Histogram,
    JobReading,
    Metrics,
    Reading,
    destination_class,
)
from support.costs.cpu import cpu_cost

SLOT = 1_800_000_000 * US
STORED, STALE = Finished(outcome="stored"), Finished(outcome="stale")
NODE_STATE = Reading(
    live=3,
    waiting=4,
    rate_limited=2,
    timed=5,
    ending=6,
    workers=10,
    lease_age_s=1.5,
    lease_s=6.0,
    healthy={"firing": True, "finisher": False},
    throttled=False,
    breakers=["open"],
)
NODE_VERSION = "1.2"


def result(job_id=1, state="succeeded", *, late_s=0.0, lasts_s=0.0, trigger="schedule", **more):
    """Return the result of an attempt. With `next_due_us`, a retry follows."""
    run = Run(
        key=RunKey(SLOT, job_id), project_id=1, version=1, state="claimed",
        due_us=SLOT, trigger=trigger,
    )  # fmt: skip
    started = SLOT + round(late_s * US)
    values = {"started_us": started, "finished_us": started + round(lasts_s * US), **more}
    return Finish(run=run, state=state, **values)


def count_stored(metrics, *results):
    metrics.ended(results, [STORED] * len(results))


def expose(metrics, accept="", **job_state):
    """Return the body and the media type of the response."""
    exposition = Exposition(metrics, lambda: NODE_STATE, NODE_VERSION)
    body, media_type = exposition.text(accept, JobReading(**job_state))
    return body.decode(), media_type


def scrape(metrics, **job_state):
    """Return the value of each sample by its name and sorted labels."""
    body, _ = expose(metrics, **job_state)
    return {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(body)
        for sample in family.samples
    }


def value(samples, name, **labels):
    return samples[f"everbell_{name}", tuple(sorted(labels.items()))]


# --- runs -----------------------------------------------------------------------------------------


def test_runs_are_counted_by_state_and_trigger():
    metrics = Metrics()

    count_stored(metrics, result(state="succeeded"), result(state="failed", trigger="manual"))
    count_stored(metrics, result(state="cancelled", started_us=None))

    samples = scrape(metrics)
    assert value(samples, "runs_total", state="succeeded", trigger="schedule") == 1
    assert value(samples, "runs_total", state="failed", trigger="manual") == 1
    assert value(samples, "runs_total", state="cancelled", trigger="schedule") == 1


def test_an_attempt_that_is_retried_counts_as_a_retry_and_not_as_a_run():
    metrics = Metrics()
    retried, final = result(next_due_us=SLOT), result()

    count_stored(metrics, retried, final)

    samples = scrape(metrics)
    assert value(samples, "retries_total") == 1
    assert value(samples, "runs_total", state="succeeded", trigger="schedule") == 1


def test_a_stale_result_counts_only_as_a_late_result():
    metrics = Metrics()

    metrics.ended([result(), result()], [STORED, STALE])

    samples = scrape(metrics)
    assert value(samples, "late_results_total") == 1
    assert value(samples, "runs_total", state="succeeded", trigger="schedule") == 1
    assert value(samples, "lateness_seconds_count") == 1


def test_lateness_and_duration_are_measured_for_each_attempt_that_started():
    metrics = Metrics()
    on_time = [result(state="failed", trigger="manual"), result(next_due_us=SLOT)]
    late_by_3_ms = result(late_s=0.003, lasts_s=2)
    never_started = result(state="cancelled", started_us=None)

    count_stored(metrics, late_by_3_ms, *on_time, never_started)

    samples = scrape(metrics)
    assert value(samples, "lateness_seconds_bucket", le="0.002") == 2  # those on time
    assert value(samples, "lateness_seconds_bucket", le="0.005") == 3  # and the late one
    assert value(samples, "lateness_seconds_count") == 3
    assert value(samples, "duration_seconds_sum") == pytest.approx(2)


def test_a_long_run_shows_its_whole_seconds_and_blocked_slots():
    long_run = LongRun(run=result(job_id=1).run, running_s=7200.4, usual_s=60.0, blocked=3)

    body, _ = expose(Metrics(), names={1: ("ops", "backup")}, long=[long_run])

    assert 'everbell_long_run_seconds{job="backup",project="ops"} 7200.0' in body
    assert 'everbell_long_run_blocked_slots{job="backup",project="ops"} 3.0' in body


def test_missed_and_skipped_slots_count_as_runs_unless_their_decision_is_stale():
    metrics = Metrics(by_job=True)
    unclaimed_slots = (
        UnclaimedSlot(slot_us=SLOT, state="missed", reason="misfire", count=40),
        UnclaimedSlot(slot_us=SLOT, state="skipped", reason="overlap"),
        UnclaimedSlot(slot_us=SLOT, state="queued", reason=""),
    )
    decision = Decision(
        job_id=7,
        project_id=1,
        version=1,
        cursor_us=SLOT,
        next_slot_us=None,
        unclaimed_slots=unclaimed_slots,
    )

    metrics.decided([decision, decision], [Decided(outcome="done"), Decided(outcome="stale")])

    samples = scrape(metrics, names={7: ("ops", "nightly")})
    assert value(samples, "runs_total", state="missed", trigger="schedule") == 40
    assert value(samples, "runs_total", state="skipped", trigger="schedule") == 1
    assert value(samples, "job_runs_total", project="ops", job="nightly", state="missed") == 40


def test_jobs_beyond_the_limit_share_the_label_other():
    metrics = Metrics(by_job=True)
    results = [result(job_id=number + 1) for number in range(MAX_JOBS + 50)]

    count_stored(metrics, *results)

    names = {job_id: ("ops", f"j{job_id}") for job_id in metrics.jobs()}
    samples = scrape(metrics, names=names)
    job_series = [labels for name, labels in samples if name == "everbell_job_runs_total"]
    assert value(samples, "job_runs_total", project="", job="other", state="succeeded") == 50
    assert len(job_series) == MAX_JOBS + 1


def test_by_default_runs_are_not_counted_by_job():
    metrics = Metrics()

    count_stored(metrics, result())

    body, _ = expose(metrics)
    assert "job_runs" not in body


def test_counting_a_result_costs_a_few_microseconds():
    metrics = Metrics()
    results, answers = [result(late_s=0.01, lasts_s=0.5)] * 1000, [STORED] * 1000

    reference_loops = cpu_cost(lambda: metrics.ended(results, answers), times=10)

    # A reference loop takes 3 ms on a fast machine, so this allows 9 microseconds for each result.
    assert reference_loops < 3


# --- actions, the node and its database -----------------------------------------------------------


def test_actions_are_counted_by_kind_and_callbacks_by_destination_and_response():
    metrics = Metrics()

    metrics.called(CommandAction(argv=("x",)), Outcome(state="failed", code=1))
    metrics.called(HttpAction(url="http://10.0.0.1/x"), Outcome(state="succeeded", code=204))
    metrics.called(HttpAction(url="https://example.com/"), Outcome(state="timed_out"))

    samples = scrape(metrics)
    assert value(samples, "actions_total", kind="command", state="failed") == 1
    assert value(samples, "callbacks_total", destination="private", answer="2xx") == 1
    assert value(samples, "callbacks_total", destination="name", answer="none") == 1


@pytest.mark.parametrize(
    ("url", "kind"),
    [
        ("http://127.0.0.1:80/a", "loopback"),
        ("http://localhost/a", "loopback"),
        ("http://a.localhost:1/a", "loopback"),
        ("http://[::1]:9/", "loopback"),
        ("http://192.168.1.9/", "private"),
        ("http://[fd00::1]/", "private"),
        ("http://9.9.9.9/", "public"),
        ("https://example.com/hook", "name"),
        ("http://[bad", "name"),
        ("nothing", "name"),
    ],
)
def test_classes_of_destinations(url, kind):
    assert destination_class(url) == kind


def test_gauges_show_the_current_state_of_the_node():
    metrics = Metrics()
    metrics.claimed([])

    samples = scrape(metrics)

    assert value(samples, "live_runs") == NODE_STATE.live
    assert value(samples, "queue_length", **{"for": "worker"}) == NODE_STATE.waiting
    assert value(samples, "callbacks_waiting") == NODE_STATE.rate_limited
    assert value(samples, "service_healthy", service="finisher") == 0  # unhealthy in NODE_STATE
    assert value(samples, "destinations", breaker="open") == 1  # it has one open breaker
    assert value(samples, "node_info", version=NODE_VERSION) == 1
    assert ("process_open_fds", ()) in samples


def test_api_requests_are_counted_by_method_route_and_status():
    metrics = Metrics()

    metrics.answered("GET", "/jobs/{id}", 404)

    samples = scrape(metrics)
    assert value(samples, "api_requests_total", method="GET", route="/jobs/{id}", status="404") == 1


class FakeStore:
    closed = False

    async def next_due_us(self):
        return 5

    async def get_job(self, key):
        raise NotFoundError("no job")

    async def finish(self, finishes, now_us):
        raise StoreUnavailable("away")

    def audited(self, entry, receipt):
        return FakeStore()


async def test_a_metered_store_times_its_calls_and_returns_the_same_values():
    metrics = Metrics()
    store = MeteredStore(FakeStore(), SystemClock(), metrics)

    assert await store.next_due_us() == 5
    assert await store.audited(None).next_due_us() == 5
    assert store.closed is False

    assert value(scrape(metrics), "store_seconds_count", verb="next_due_us") == 2


async def test_an_outage_counts_as_a_store_error_but_a_missing_job_does_not():
    metrics = Metrics()
    store = MeteredStore(FakeStore(), SystemClock(), metrics)

    with pytest.raises(NotFoundError):
        await store.get_job(1)
    with pytest.raises(StoreUnavailable):
        await store.finish([], 0)

    samples = scrape(metrics)
    assert value(samples, "store_errors_total", verb="finish") == 1
    assert value(samples, "store_errors_total", verb="get_job") == 0


# --- the format and its documentation -------------------------------------------------------------


def test_the_default_format_is_plain_text():
    _, media_type = expose(Metrics())

    assert media_type.startswith("text/plain")


def test_a_client_that_accepts_openmetrics_gets_it():
    body, media_type = expose(Metrics(), accept="application/openmetrics-text;version=1.0.0")

    assert media_type.startswith("application/openmetrics-text")
    assert body.endswith("# EOF\n")


def test_a_bucket_counts_all_values_up_to_and_including_its_bound():
    histogram = Histogram((1.0, 2.0))

    for seconds in (0.0, 1.0, 1.5, 2.0, 9.0):
        histogram.add(seconds)

    assert histogram.buckets() == [("1", 2.0), ("2", 4.0), ("+Inf", 5.0)]


def test_the_reference_names_exactly_the_metrics_that_exist():
    metrics = Metrics(by_job=True)
    count_stored(metrics, result())
    page = (Path(__file__).parents[3] / "docs" / "how-to" / "monitor.md").read_text()

    body, _ = expose(metrics)
    families = [family.name for family in text_string_to_metric_families(body)]
    exposed = [name for name in families if name.startswith("everbell_")]
    undocumented = [name for name in exposed if not re.search(rf"`{name}(_total)?`", page)]
    documented = set(re.findall(r"`(everbell_\w+?)(?:_total)?`", page))
    only_documented = sorted(documented - set(exposed))

    assert len(exposed) > 20
    assert undocumented == []
    assert only_documented == []
