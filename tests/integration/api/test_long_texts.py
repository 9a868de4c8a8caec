"""No text in a request costs much more than its length, blocks the event loop or gets status 500.

An *input* is a string in a request, and its *place* is the route and the field. A *filling* is a
fragment that is repeated to make it long. ``judge.problem_of`` sends ever longer texts, and reports
status 500, a hang, about 150 ms on the event loop, or over 20 times the CPU time for 10 times the
length. The last four tests show that this method can find such problems.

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
"""``make test`` takes one in so many inputs."""
ARGUMENTS = "POST /ui/jobs/{id}/run args"
MAIN_PARSERS = {
    "POST /schedules/preview /schedule": "@daily",
    "POST /crontabs/preview /text": "@daily true",
    "POST /ui/jobs/new cwd": "/",
    ARGUMENTS: "-v",
    "POST /ui/jobs/preview times": "1:00",
}
"""A place for each of the main parsers, with a valid value. These always get all their fillings."""
REPEATED = ("PUT /jobs/{id}", "POST /apply", "POST /ui/jobs/{id}/edit")
"""Routes that give a job's fields to the same parsers as creating a job does."""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def site(tmp_path_factory):
    opened = Site(tmp_path_factory.mktemp("long-texts") / "everbell.db")
    await opened.open()
    yield opened
    await opened.close()


def draw_lots(text):
    """Return a filling for an input, and whether ``make test`` tries it.

    A checksum of the place serves as a random number that is the same in each run.
    """
    fillings = [*syntax.own_syntax(text.field), *syntax.ANY_TEXT]
    lot, index = divmod(zlib.crc32(text.place.encode()), len(fillings))
    return fillings[index], lot % QUICK_SHARE == 0


def quick_cases(text):
    """Yield the fillings that ``make test`` tries in an input, each with its largest size."""
    drawn_filling, is_in_sample = draw_lots(text)
    if text.place in MAIN_PARSERS:
        yield from ((filling, MEDIUM) for filling in syntax.own_syntax(text.field))
    if is_in_sample:
        yield drawn_filling, MEDIUM


def deep_cases(text):
    """Yield the fillings that ``make test-deep`` tries in an input, each with its largest size."""
    drawn_filling, _ = draw_lots(text)
    own_fillings = syntax.own_syntax(text.field)
    if text.place in MAIN_PARSERS:
        yield from ((filling, MAX_BODY) for filling in own_fillings)
    yield drawn_filling, MAX_BODY
    if not text.place.startswith(REPEATED):
        yield from ((filling, MEDIUM) for filling in (*own_fillings, Filling("0", tail="1")))


async def assert_long_texts_are_harmless(site, inputs):
    """Fail with a line for each problem, which names the place, the size and the filling."""
    cases = deep_cases if IS_DEEP else quick_cases
    problems = [
        await judge.problem_of(site, text, filling, largest)
        for text in inputs
        for filling, largest in cases(text)
    ]
    assert not any(problems), "\n".join(filter(None, problems))


@pytest.mark.parametrize("route", api_inputs.OPERATIONS)
async def test_the_api(site, route):
    """Long texts are harmless in each input that the API's description lists for a route."""
    await assert_long_texts_are_harmless(site, api_inputs.described_inputs(site, route))


@pytest.mark.parametrize("route", api_inputs.SCHEDULER0_ROUTES)
async def test_long_texts_are_harmless_in_the_routes_for_scheduler0(site, route):
    await assert_long_texts_are_harmless(site, api_inputs.scheduler0_inputs(site, route))


@pytest.mark.parametrize("route", page_inputs.PAGES)
async def test_the_dashboard(site, route):
    """Long texts are harmless in each input of a page."""
    await assert_long_texts_are_harmless(site, await page_inputs.page_inputs(site, route))


async def test_long_texts_are_harmless_as_whole_bodies_and_headers(site):
    await assert_long_texts_are_harmless(site, api_inputs.raw_inputs(site))


async def test_long_texts_are_harmless_in_requests_on_the_bus(site):
    await assert_long_texts_are_harmless(site, api_inputs.bus_inputs(site))


@pytest.mark.parametrize("path", ["/jobs", "/apply"])
async def test_the_scripts_of_many_new_jobs_are_not_parsed_on_the_event_loop(site, path):
    action = {"kind": "script", "text": "a|" * 10_000}
    jobs = [{"name": f"piped{number}", "action": action} for number in range(10)]
    body_by_path = {"/jobs": jobs, "/apply": {"jobs": jobs}}
    body = json.dumps(body_by_path[path]).encode()

    cost = await site.measure([Request("POST", path, body, site.login | api_inputs.JSON)])

    assert cost.status < 400
    assert cost.event_loop_s < cost.cpu_s / 2


# --- the method finds problems --------------------------------------------------------------------


async def input_at(site, place):
    method, path, _ = place.split()
    if path.startswith("/ui/"):
        inputs = await page_inputs.page_inputs(site, f"{method} {path.removeprefix('/ui/')}")
    else:
        inputs = api_inputs.described_inputs(site, f"{method} {path}")
    [text] = (text for text in inputs if text.place == place)
    return text


@pytest.mark.parametrize(("place", "valid"), list(MAIN_PARSERS.items()))
async def test_the_other_fields_of_a_request_are_valid(site, place, valid):
    """Otherwise a request could be refused before its long text reaches the parser."""
    text = await input_at(site, place)

    cost = await site.measure(text.requests(Filling(valid), len(valid)))

    assert cost.status < 400


def use_cpu(seconds):
    end_s = time.thread_time() + seconds
    while time.thread_time() < end_s:
        sum(range(1000))  # reading this clock is the kernel's work, which doesn't count as growth


async def test_a_quadratic_parser_is_found(site, monkeypatch):
    at_medium_s = 500 * loop_s()  # about 1.5 s, scaled to the speed of this machine

    def split_slowly(text):
        use_cpu(at_medium_s * (len(text) / MEDIUM) ** 2)
        return [text]

    monkeypatch.setattr(job_fields, "split_words", split_slowly)
    monkeypatch.setattr(judge, "MEASUREMENTS", 1)
    text = await input_at(site, ARGUMENTS)

    problem = await judge.problem_of(site, text, Filling("a"), largest=MEDIUM)

    assert "but a tenth of it only" in problem


async def test_work_on_the_event_loop_is_found(site, monkeypatch):
    text = await input_at(site, ARGUMENTS)
    monkeypatch.setattr(
        site.services.signals, "changed", lambda _: use_cpu(2 * judge.max_event_loop_s())
    )

    problem = await judge.problem_of(site, text, Filling("a"), largest=100)

    assert "occupies the event loop" in problem


async def test_an_unexpected_error_is_found(site, monkeypatch):
    # The text has only one word, so this parser raises IndexError.
    monkeypatch.setattr(job_fields, "split_words", lambda text: shlex.split(text)[1])
    text = await input_at(site, ARGUMENTS)

    problem = await judge.problem_of(site, text, Filling("a"), largest=100)

    assert "status 500" in problem
