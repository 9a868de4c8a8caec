"""No text in a request costs much more than its length, blocks the event loop or gets status 500.

The routes and their fields come from the product's tables, so a new one is tested by being there.
``make test`` tries a part of them with medium sizes, and ``make test-deep`` all up to their limits.
"""

import json
import shlex
import time
import zlib

import pytest
import pytest_asyncio

from everbell.web.jobs import job_fields
from support.costs.cpu import loop_s
from support.effort import EFFORT
from support.long_texts import api_inputs, judge, page_inputs, syntax
from support.long_texts.site import MAX_BODY, Request, Site
from support.long_texts.syntax import Filling

pytestmark = [pytest.mark.asyncio(loop_scope="module"), pytest.mark.system]

IS_DEEP = EFFORT > 1
MEDIUM = 100_000
QUICK_SHARE = 12
"""``make test`` takes one in so many texts."""
READERS = {
    "POST /schedules/preview /schedule": "@daily",
    "POST /crontabs/preview /text": "@daily true",
    "POST /ui/jobs/new cwd": "/",
    "POST /ui/jobs/{id}/run args": "-v",
    "POST /ui/jobs/preview times": "1:00",
}
"""A text for each of the main parsers, with a valid value. These always get all their fillings."""
REPEATED = ("PUT /jobs/{id}", "POST /apply", "POST /ui/jobs/{id}/edit")
"""Routes that give a job's fields to the same parsers as creating a job does."""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def site(tmp_path_factory):
    opened = Site(tmp_path_factory.mktemp("long-texts") / "everbell.db")
    await opened.open()
    yield opened
    await opened.close()


def cases(text):
    """Yield the patterns to fill an input with, each with its largest size."""
    # The quick suite tries only a sample. A checksum makes that the same in each run.
    number = zlib.crc32(text.place.encode())
    own = syntax.own_syntax(text.field)
    fillings = [*own, *syntax.ANY_TEXT]
    chosen = fillings[number % len(fillings)]
    if text.place in READERS:
        yield from ((filling, MAX_BODY if IS_DEEP else MEDIUM) for filling in own)
    if not IS_DEEP:
        if number // len(fillings) % QUICK_SHARE == 0:
            yield chosen, MEDIUM
        return
    yield chosen, MAX_BODY
    if not text.place.startswith(REPEATED):
        yield from ((filling, MEDIUM) for filling in (*own, Filling("0", tail="1")))


async def check(site, inputs):
    problems = [
        await judge.problem_of(site, text, filling, largest)
        for text in inputs
        for filling, largest in cases(text)
    ]
    assert not any(problems), "\n".join(filter(None, problems))


@pytest.mark.parametrize("route", api_inputs.OPERATIONS)
async def test_the_api(site, route):
    await check(site, api_inputs.described_inputs(site, route))


@pytest.mark.parametrize("route", api_inputs.SCHEDULER0_ROUTES)
async def test_the_routes_for_scheduler0(site, route):
    await check(site, api_inputs.scheduler0_inputs(site, route))


@pytest.mark.parametrize("route", page_inputs.PAGES)
async def test_the_dashboard(site, route):
    await check(site, await page_inputs.page_inputs(site, route))


async def test_whole_bodies_and_headers(site):
    await check(site, api_inputs.raw_inputs(site))


async def test_the_bus(site):
    await check(site, api_inputs.bus_inputs(site))


@pytest.mark.parametrize("path", ["/jobs", "/apply"])
async def test_the_scripts_of_many_new_jobs_are_not_parsed_on_the_event_loop(site, path):
    action = {"kind": "script", "text": "a|" * 10_000}
    jobs = [{"name": f"piped{number}", "action": action} for number in range(10)]
    body = json.dumps(jobs if path == "/jobs" else {"jobs": jobs}).encode()

    cost = await site.measure([Request("POST", path, body, site.login | api_inputs.JSON)])

    assert cost.status < 400
    assert cost.event_loop_s < cost.cpu_s / 2


async def reader(site, place):
    method, path, _ = place.split()
    if path.startswith("/ui/"):
        inputs = await page_inputs.page_inputs(site, f"{method} {path.removeprefix('/ui/')}")
    else:
        inputs = api_inputs.described_inputs(site, f"{method} {path}")
    [text] = (text for text in inputs if text.place == place)
    return text


@pytest.mark.parametrize(("place", "valid"), list(READERS.items()))
async def test_the_other_fields_of_a_request_are_valid(site, place, valid):
    text = await reader(site, place)
    cost = await site.measure(text.requests(Filling(valid), len(valid)))
    assert cost.status < 400


def use_cpu(seconds):
    end_s = time.thread_time() + seconds
    while time.thread_time() < end_s:
        pass


async def test_a_quadratic_parser_is_found(site, monkeypatch):
    at_medium_s = 500 * loop_s()

    def split_slowly(text):
        use_cpu(at_medium_s * (len(text) / MEDIUM) ** 2)
        return [text]

    monkeypatch.setattr(job_fields, "split_words", split_slowly)
    monkeypatch.setattr(judge, "MEASUREMENTS", 1)
    text = await reader(site, "POST /ui/jobs/{id}/run args")
    assert "but a tenth of it only" in await judge.problem_of(site, text, Filling("a"), MEDIUM)


async def test_work_on_the_event_loop_is_found(site, monkeypatch):
    text = await reader(site, "POST /ui/jobs/{id}/run args")
    monkeypatch.setattr(
        site.services.hints, "changed", lambda _: use_cpu(2 * judge.max_event_loop_s())
    )
    assert "occupies the event loop" in await judge.problem_of(site, text, Filling("a"), 100)


async def test_an_unexpected_error_is_found(site, monkeypatch):
    monkeypatch.setattr(job_fields, "split_words", lambda text: shlex.split(text)[1])
    text = await reader(site, "POST /ui/jobs/{id}/run args")
    assert "status 500" in await judge.problem_of(site, text, Filling("a"), 100)
