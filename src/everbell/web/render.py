"""Renders a template in the frame that all pages share."""

from __future__ import annotations

import asyncio
import hashlib
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from markupsafe import Markup
from starlette.responses import HTMLResponse, Response

from everbell.domain.ledger.why import state_text
from everbell.domain.times import iso, time_text
from everbell.ports.store import JobFilter
from everbell.usecases import holds
from everbell.usecases.cluster import nodes
from everbell.usecases.health import overview
from everbell.usecases.recent import Pause
from everbell.web import cookies, navigation, strips, words
from everbell.web.visit import Visit

if TYPE_CHECKING:
    from jinja2 import Environment

BANNERS = 3
THEMES = {"": "As the system", "light": "Light", "dark": "Dark"}
_MEDIA = {"css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}


@cache
def static_files() -> dict[str, tuple[bytes, str]]:
    """Return the content and media type of each style sheet, script and icon, by name."""
    found = Path(__file__).with_name("static").iterdir()
    return {it.name: (it.read_bytes(), _MEDIA[it.name.rpartition(".")[2]]) for it in found}


@cache
def _templates() -> dict[str, bytes]:
    found = Path(__file__).with_name("templates").iterdir()
    return {it.name: it.read_bytes() for it in found}


def read_files() -> None:
    """Read the templates and static files now: an upgrade replaces them while the node runs."""
    static_files()
    _templates()


@cache
def static_version() -> str:
    """Return a text that changes with the static files, so that browsers can keep them."""
    contents = (content for _, (content, _) in sorted(static_files().items()))
    return hashlib.sha256(b"".join(contents)).hexdigest()[:10]


def _finalize(value: object) -> object:
    return words.visible(value) if type(value) is str else value


@cache
def _environment() -> Environment:
    import jinja2  # only nodes whose dashboard is used need it

    made = jinja2.Environment(
        loader=jinja2.FunctionLoader(lambda name: _templates()[name].decode()),
        autoescape=True,
        auto_reload=False,
        finalize=_finalize,
        trim_blocks=True,
        lstrip_blocks=True,
        undefined=jinja2.StrictUndefined,
    )
    made.filters |= {
        "num": "{:,}".format,
        "iso": time_text,
        "exact_iso": iso,
        **{it.__name__: it for it in (words.prose, words.sentence, words.size, words.span)},
    }
    made.globals |= {
        "count": words.count,
        "managed": navigation.managed,
        "schedule_words": words.schedule_words,
        "state_text": state_text,
        "SIGNS": strips.SIGNS,
        "WORDS": strips.WORDS,
        "THEMES": THEMES,
        "VERSION": static_version(),
    }
    return made


def part(visit: Visit, template: str, **values: Any) -> Markup:
    """Return a template without the frame."""
    found = _environment().get_template(template)
    text = found.render(v=visit, t=visit.times, url=visit.url, **values)
    return Markup(text)  # noqa: S704 - the template has escaped its values


async def page(visit: Visit, template: str, status: int = 200, **values: Any) -> Response:
    """Return a page with the navigation, and with banners for holds. Raises StoreError."""
    services = visit.services
    actor = visit.actor
    sizes, members, banners = await asyncio.gather(
        overview.group_sizes(services, actor, JobFilter(without_copies=True), ["all"]),
        nodes.list_nodes(services),
        services.recent.get(
            services.clock, ("banners", actor.project_id), lambda pause: _banners(visit, pause)
        ),
    )
    frame = {
        "jobs": None if sizes is None else sizes["all"],
        "nodes": sum(node.is_up for node in members),
        "banners": banners or [],
    }
    # A page can show megabytes of a job, or of what was typed into its form.
    render = partial(bare, visit, template, status, frame=frame, **values)
    return await visit.page_work.run(render)


async def _banners(visit: Visit, _: Pause) -> list[overview.Passed]:
    """Return the holds of projects and of everything; a job's own hold shows in its row."""
    wide = [it for it in await holds.list_all(visit.services, visit.actor) if it.scope != "job"]
    return [await overview.passed(visit.services, visit.actor, it) for it in wide[:BANNERS]]


def bare(visit: Visit, template: str, status: int = 200, **values: Any) -> Response:
    """Return a page that needs no database; without ``frame``, it has no navigation."""
    said = "" if visit.is_refresh else cookies.read(visit.request, cookies.SAID)
    theme = cookies.read(visit.request, cookies.THEME)
    shared = {"frame": None, "said": said, "theme": theme if theme in THEMES else ""}
    status = 422 if visit.errors and status == 200 else status
    response = HTMLResponse(str(part(visit, template, **shared | values)), status)
    if said:
        cookies.write(visit.request, response, cookies.SAID, "", lasts_s=0)
    return response
