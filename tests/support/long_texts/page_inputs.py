"""The texts of the dashboard's routes: each field that a form shows, or that a handler reads."""

import contextlib
from collections.abc import Iterator, Mapping
from functools import partial
from unittest import mock
from urllib.parse import quote, urlencode, urljoin, urlsplit

from everbell.web.jobs import job_fields, job_form
from everbell.web.shared.visit import Visit
from everbell.web.table import ROUTES
from support.long_texts.api_inputs import MAX_IN_ADDRESS
from support.long_texts.judge import Input
from support.long_texts.site import MAX_BODY, Request, Site
from support.long_texts.syntax import Filling

PAGES = [f"{method} {route.path}" for route in ROUTES for method in route.methods.split()]
QUERIES = {
    "secrets/": {"name": "a"},
    "limits/": {"name": "limit"},
    "selected/": {"job": "1,3"},
    "nodes/": {"name": "agent"},
    "jobs/{id}/restore": {"version": "1"},
    "jobs/{id}/undo": {"version": "2"},
}
"""What pages need in their address, by the start of their path."""
TYPED = {
    "name": "new",
    "argv": "true",
    "url": "http://127.0.0.1:9/",
    "text": "@daily true",
    "function": "shop:report",
    "driver": "queue",
    "container": "db",
    "to": "http://127.0.0.1:9/",
    "value": "swordfish",
    "at": "2h",
    "from": "",
    "when": "cron",
    "cron": "@hourly",
}
"""Values for empty fields, so that a form gets as far as the long one."""
FORM = {"content-type": "application/x-www-form-urlencoded"}


@contextlib.contextmanager
def _names_that_are_read() -> Iterator[set[str]]:
    names: set[str] = set()

    def recording(method: str) -> contextlib.AbstractContextManager[object]:
        original = getattr(Visit, method)

        def read(visit: Visit, name: str) -> object:
            names.add(name)
            return original(visit, name)

        return mock.patch.object(Visit, method, read)

    with recording("text"), recording("texts"):
        yield names


async def _shown_fields(site: Site, path: str, query: Mapping[str, str]) -> list[tuple[str, str]]:
    """Return the fields of the form that is sent to a path, as a person would fill them in."""
    shown_at = "/ui/jobs/new" if path == "/ui/jobs/preview" else path
    page = await site.person.send("GET", f"{shown_at}?{urlencode(query)}")
    for form in page.forms:
        is_posted = any(name == "csrf" for name, _ in form["fields"])
        if is_posted and urlsplit(urljoin(page.url, form["action"])).path == shown_at:
            return [(name, value or TYPED.get(name, "")) for name, value in form["fields"] if name]
    return [("csrf", (await site.person.open("form-token")).html)]


def _escaped(value: str) -> str:
    """Escape only what a form's syntax needs: ``urlencode`` takes longer than the request."""
    return value.replace("%", "%25").replace("&", "%26").replace("+", "%2B")


def _making_it_count(name: str) -> dict[str, str]:
    """Return the choices of the job form without which it ignores a field."""
    if name in job_form.WHEN:
        return {"when": name}
    field = job_fields.FIELDS.get(name)
    return {"kind": field.kinds[0]} if field and field.kinds else {}


async def page_inputs(site: Site, route: str) -> list[Input]:
    """Return the texts of a page, or of a form that is sent to it."""
    method, _, pattern = route.partition(" ")
    path = site.path(f"/ui/{pattern}")
    query = next((needed for start, needed in QUERIES.items() if pattern.startswith(start)), {})
    fields = await _shown_fields(site, path, query) if method == "POST" else []
    headers = site.headers_of_person() | FORM

    def request(changed: Mapping[str, str], target: str = path) -> Request:
        if method == "GET":
            return Request(method, f"{target}?{urlencode(query | changed)}", b"", headers)
        unchanged = [(name, value) for name, value in fields if name not in changed]
        pairs = (f"{name}={_escaped(value)}" for name, value in (*unchanged, *changed.items()))
        body = "&".join(pairs).encode()
        return Request(method, f"{target}?{urlencode(query)}", body, headers)

    def with_field(name: str, filling: Filling, size: int) -> list[Request]:
        return [request(_making_it_count(name) | {name: filling.text(size)})]

    def with_id(filling: Filling, size: int) -> list[Request]:
        return [request({}, f"/ui/{pattern}".replace("{id}", quote(filling.text(size), safe="")))]

    with _names_that_are_read() as names:
        await site.measure([request({})])
    names.update(name for name, _ in fields)
    limit = MAX_BODY if method == "POST" else MAX_IN_ADDRESS
    inputs = [
        Input(f"{method} /ui/{pattern} {name}", name, limit, partial(with_field, name))
        for name in sorted(names)
    ]
    if "{id}" in pattern:
        inputs.append(Input(f"{method} /ui/{pattern} id", "id", MAX_IN_ADDRESS, with_id))
    return inputs
