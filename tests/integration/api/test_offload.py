"""Requests that compute for long do it beside the event loop, which starts the jobs."""

import threading
import time

import pytest

from everbell.api import file_drafts, routes_new_jobs
from everbell.api.app import create_app
from everbell.domain.schedule.excluding import ExcludingSchedule
from everbell.serving import bodies, json_text
from everbell.usecases import offload
from everbell.usecases.offload import RequestThreads
from support.callers.asgi import AsgiClient

HOOK = {"kind": "http", "url": "http://example.com/hook"}
JOB = {"name": "j", "schedule": "*/5 * * * *", "exclude": ["sat,sun"], "action": HOOK}
PAST = {"from": "2026-02-02T02:00:00Z", "to": "2026-02-02T02:35:00Z"}
REQUESTS = [
    ("POST", "/jobs", JOB),
    ("POST", "/jobs", [{**JOB, "name": "k"}]),
    ("PUT", "/jobs/j", {**JOB, "schedule": "*/4 * * * *"}),
    ("PATCH", "/jobs/j", {"schedule": "*/5 * * * *"}),
    ("POST", "/jobs/j/disable", None),
    ("POST", "/jobs/j/enable", None),
    ("POST", "/jobs/j/resolve", None),
    ("GET", "/jobs/j", None),
    ("GET", "/jobs", None),
    ("GET", "/jobs/j/next?n=20", None),
    ("GET", "/jobs/j/why", None),
    ("GET", "/verify", None),
    ("GET", "/simulate?down=02:00-03:00&date=2026-02-02", None),
    ("POST", "/jobs/j/backfill", PAST),
    ("POST", "/jobs/j/skip-next", None),
    ("POST", "/jobs/j/run-instead", None),
    ("POST", "/schedules/preview", {"schedule": "@hourly", "exclude": ["sat,sun"]}),
    ("POST", "/apply", {"jobs": [{**JOB, "name": "l"}], "plan": True}),
    ("POST", "/apply", {"jobs": [{**JOB, "name": "l"}, {**JOB, "description": "x"}]}),
]


async def test_no_request_computes_on_the_event_loop(world, monkeypatch):
    here = threading.get_ident()
    seen = set()

    def watch(owner, name):
        function = getattr(owner, name)

        def watched(*args, **kwargs):
            seen.add(name)
            assert threading.get_ident() != here, f"{name} on the event loop"
            return function(*args, **kwargs)

        monkeypatch.setattr(owner, name, watched)

    watch(ExcludingSchedule, "next_us")
    watch(ExcludingSchedule, "previous_us")
    watch(json_text, "_duplicate_key")
    watch(bodies, "convert")
    watch(routes_new_jobs, "to_draft")
    watch(file_drafts, "to_draft")
    app = create_app(world.services, offload=RequestThreads(time.thread_time).request)
    client = AsgiClient(app, local=True)
    for method, path, body in REQUESTS:
        answer = await client.request(method, path, body)
        assert answer.status < 300, (method, path, answer.text)
    assert seen == {"next_us", "previous_us", "_duplicate_key", "convert", "to_draft"}


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("POST", "/jobs", [{**JOB, "name": f"k{n}"} for n in range(20)]),
        ("GET", "/jobs/j/next?n=100", None),
        ("GET", "/verify", None),
        ("GET", "/simulate?down=02:00-03:00&date=2026-02-02", None),
        ("GET", "/jobs/j/why", None),
        ("POST", "/jobs/j/backfill", PAST),
        ("POST", "/schedules/preview", {"schedule": "@hourly", "exclude": ["sat,sun"]}),
        ("POST", "/apply", {"jobs": [{**JOB, "name": f"k{n}"} for n in range(20)]}),
    ],
)
async def test_a_request_that_computes_too_long_is_refused(world, monkeypatch, method, path, body):
    await world.job(name="j", exclude=["sat,sun"], schedule="*/5 * * * *")
    world.clock.us += 600_000_000
    passed = iter(range(1_000_000))
    monkeypatch.setattr(offload, "MAX_CPU_S", 3.0)
    app = create_app(world.services, offload=RequestThreads(lambda: float(next(passed))).request)
    refused = await AsgiClient(app, local=True).request(method, path, body)
    assert refused.status == 413, refused.text
    assert "CPU time" in refused.json()["detail"]
    assert "fewer" in refused.json()["hint"]
    assert (await world.local.get("/jobs")).json()["page"]["total"] == 1
