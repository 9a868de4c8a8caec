"""The texts of the API's routes, from its description, and those of the other ways to call it."""

import json
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

from everbell.api import scheduler0
from everbell.api.openapi import document
from everbell.api.table import ENDPOINTS
from everbell.bus import commands
from everbell.bus.connections import LINE_BYTES
from everbell.compat import keiji
from support.long_texts.judge import Input
from support.long_texts.site import BUS, COMMAND, MAX_BODY, MAX_HEAD, Request, Site
from support.long_texts.syntax import Filling

Schema = Mapping[str, Any]
DESCRIPTION = json.loads(document(ENDPOINTS))
OPERATIONS = {
    f"{method.upper()} {path}": operation
    for path, methods in DESCRIPTION["paths"].items()
    for method, operation in methods.items()
}
SCHEDULER0_ROUTES = {endpoint.route: endpoint for endpoint in scheduler0.ENDPOINTS}
JOB = {"$ref": "#/components/schemas/JobIn"}
TEXT = {"type": "string"}
MAX_IN_ADDRESS = MAX_HEAD // 8
"""Leaves room for percent-encoding."""
ITEM_CHARS = 50
"""A size is divided by this to get a number of items, which then fit into a body."""
SEVERAL = 70
"""How many long items share a body. Each is then a little shorter than the longest argument."""
JSON = {"content-type": "application/json"}

VALID = {
    "name": "new",
    "action": COMMAND,
    "url": "http://127.0.0.1:9/",
    "argv": ["true"],
    "text": "@daily true",
    "function": "shop:report",
    "driver": "queue",
    "to": ["http://127.0.0.1:9/"],
    "job": "job",
    "jobs": ["job"],
    "schedule": "@hourly",
    "value": "swordfish",
    "from": "2h ago",
    "container": "db",
    "webhookUrl": "http://127.0.0.1:9/",
    "callback_url": "http://127.0.0.1:9/",
    "callbackUrl": "http://127.0.0.1:9/",
    "frequency": 60,
}
"""Values for the other fields of an object, so that a request gets as far as the long one."""
HELPFUL = ("schedule", "container")
"""Fields that aren't required, but without which other fields aren't read."""
SHELL_LINE = ["/bin/sh", "-c"]

_SCHEDULER0_FIELDS = (
    "name description type webhookUrl webhookMethod webhookHeaders createdBy spec data timezone"
    " startDate endDate status executorId projectId callbackUrl"
)
_SCHEDULER0_BODY = {
    "type": "object",
    "properties": dict.fromkeys(_SCHEDULER0_FIELDS.split(), TEXT),
    "required": ["name", "webhookUrl"],
}
_SCHEDULER0_JOB = _SCHEDULER0_BODY | {"required": ["callbackUrl"]}
_STORED_JOB = ("jobs/new", "jobs/new/why", "jobs/new/next", "jobs/new/versions")
_STORED_PAGES = ("jobs", "jobs/{}", "jobs/{}/edit", "jobs/{}/history")


class Slot(NamedTuple):
    """A place in a JSON value. ``value`` returns the whole value for a filling and a size."""

    pointer: str
    field: str
    limit: int
    value: Callable[[Filling, int], Any]


def _resolved(schema: Schema) -> Schema:
    name = schema.get("$ref", "").rpartition("/")[2]
    return DESCRIPTION["components"]["schemas"][name] if name else schema


def _valid(name: str, schema: Schema) -> Any:
    schema = _resolved(schema)
    if "enum" in schema:
        return schema["enum"][0]
    if name == "to" and schema.get("type") != "array":
        return "now"
    return VALID.get(name, 1)


def _valid_object(schema: Schema) -> dict[str, Any]:
    schema = _resolved(schema)
    return {
        name: _valid(name, inner)
        for name, inner in schema.get("properties", {}).items()
        if name in schema.get("required", ()) or name in HELPFUL
    }


def _slots(schema: Schema, pointer: str, field: str) -> Iterator[Slot]:
    """Yield each text in a value: long ones, and for lists and maps also many short ones."""
    schema = _resolved(schema)
    kinds = schema.get("type", ())
    for choice in schema.get("anyOf", ()):
        choice_name = choice.get("$ref", "").rpartition("/")[2]
        yield from _slots(choice, f"{pointer}<{choice_name}>" if choice_name else pointer, field)
    is_anything = not kinds and "anyOf" not in schema
    if "enum" not in schema and ("string" in kinds or is_anything):
        yield Slot(pointer, field, schema.get("maxLength", MAX_BODY), Filling.text)
    if is_anything:
        # Python's parsers and ours recurse. The depth must not matter to any of them.
        yield Slot(f"{pointer} (nested)", "", 900, lambda _, depth: _nested(depth))
    if "array" in kinds:
        yield from _slots_of_array(schema, pointer, field)
    if "properties" in schema:
        others = _valid_object(schema)
        for name, inner in schema["properties"].items():
            for slot in _slots(inner, f"{pointer}/{name}", name):
                yield _inside(slot, lambda value, name=name: others | {name: value})
    elif "object" in kinds:
        yield from _slots_of_map(schema, pointer, field)


def _slots_of_array(schema: Schema, pointer: str, field: str) -> Iterator[Slot]:
    most = schema.get("maxItems", MAX_BODY // ITEM_CHARS)
    items = list(_slots(schema.get("items", {}), f"{pointer}/0", field))
    for slot in items:
        yield _inside(slot, lambda value: [value])
        if field == "argv":
            in_shell = slot._replace(pointer=f"{pointer}/2")
            yield _inside(in_shell, lambda value: [*SHELL_LINE, value])
    if items:

        def many(filling: Filling, count: int) -> list[Any]:
            item = partial(items[0].value, size=ITEM_CHARS // 4)
            return [item(filling._replace(tail=str(index))) for index in range(count)]

        item_count = most if items[0].field == field else min(most, MAX_BODY // 1000)
        yield Slot(f"{pointer} (many)", "", item_count, many)

        def several(filling: Filling, size: int) -> list[Any]:
            return [items[0].value(filling, size // SEVERAL)] * SEVERAL

        if items[0].field == field and items[0].limit == MAX_BODY:
            yield Slot(f"{pointer} (several)", field, MAX_BODY, several)


def _slots_of_map(schema: Schema, pointer: str, field: str) -> Iterator[Slot]:
    for slot in _slots(schema.get("additionalProperties", {}), f"{pointer}/a", field):
        yield _inside(slot, lambda value: {"a": value})
    yield Slot(f"{pointer} (key)", field, MAX_BODY, lambda filling, size: {filling.text(size): "a"})

    def many(_: Filling, count: int) -> dict[str, str]:
        return {f"a{index}": "a" for index in range(count)}

    yield Slot(f"{pointer} (many)", "", MAX_BODY // ITEM_CHARS // 2, many)


def _inside(slot: Slot, wrap: Callable[[Any], Any]) -> Slot:
    return slot._replace(value=lambda filling, size: wrap(slot.value(filling, size)))


class _Nested(str):
    """Stands for nested objects, which ``json.dumps`` can't write deep inside a test."""

    __slots__ = ()


def _nested(depth: int) -> _Nested:
    return _Nested(f"<nested {depth}>")


def _encoded(value: Any) -> bytes:
    text = json.dumps(value, ensure_ascii=False)
    before, marker, rest = text.partition('"<nested ')
    if marker:
        depth, _, after = rest.partition('>"')
        text = before + '{"a":' * int(depth) + "0" + "}" * int(depth) + after
    return text.encode()


def _address_inputs(
    site: Site, route: str, usual: Request, names: Mapping[str, str]
) -> list[Input]:
    """Return the inputs for parameters; ``names`` says whether each is in path, query or header."""
    pattern = route.partition(" ")[2]

    def requests(name: str, filling: Filling, size: int) -> list[Request]:
        text = filling.text(size)
        if names[name] == "path":
            return [usual._replace(target=pattern.replace("{id}", quote(text, safe="")))]
        if names[name] == "query":
            return [usual._replace(target=f"{usual.target}?{urlencode({name: text})}")]
        return [usual._replace(headers={**usual.headers, name: text.replace("\n", " ")})]

    return [
        Input(f"{route} {where} {name}", name, MAX_IN_ADDRESS, partial(requests, name))
        for name, where in names.items()
    ]


def _body_inputs(route: str, usual: Request, schema: Schema, *then: Request) -> list[Input]:
    def requests(slot: Slot, filling: Filling, size: int) -> list[Request]:
        return [usual._replace(body=_encoded(slot.value(filling, size))), *then]

    return [
        Input(f"{route} {slot.pointer}", slot.field, slot.limit, partial(requests, slot))
        for slot in _slots(schema, "", "")
    ]


def described_inputs(site: Site, route: str) -> list[Input]:
    """Return the texts of a route in the API's description."""
    operation = OPERATIONS[route]
    method, _, pattern = route.partition(" ")
    content = operation.get("requestBody", {}).get("content", {})
    schema = content.get("application/json", {}).get("schema")
    if route in {"PATCH /jobs/{id}", "POST /jobs"}:
        schema = JOB  # the description allows any object, or repeats each field for an array
    body = b"" if schema is None else _encoded(_valid_object(schema))
    usual = Request(method, site.path(pattern), body, site.login | JSON)
    names = {parameter["name"]: parameter["in"] for parameter in operation.get("parameters", ())}
    inputs = _address_inputs(site, route, usual, names)
    if route == "POST /jobs":
        return inputs + _body_inputs(route, usual, schema, *_reads_of_new_job(site))
    return inputs if schema is None else inputs + _body_inputs(route, usual, schema)


def _reads_of_new_job(site: Site) -> list[Request]:
    """Return the requests that show a job, because a stored text can be costly too."""
    new_id = site.ids["alerts"] + 1
    reads = [Request("GET", f"/{path}", headers=site.login) for path in _STORED_JOB]
    person = site.headers_of_person()
    pages = [Request("GET", f"/ui/{page.format(new_id)}", headers=person) for page in _STORED_PAGES]
    return reads + pages


def scheduler0_inputs(site: Site, route: str) -> list[Input]:
    """Return the texts of a route for Scheduler0's clients."""
    endpoint = SCHEDULER0_ROUTES[route]
    headers = site.login | JSON | {"x-account-id": "1"}
    usual = Request(endpoint.method, site.path(endpoint.path), b"", headers)
    names = {parameter.name: "query" for parameter in endpoint.query} | {"x-account-id": "header"}
    if "{id}" in route:
        names["id"] = "path"
    inputs = _address_inputs(site, route, usual, names)
    if route == "POST /jobs":
        return inputs + _body_inputs(route, usual, {"type": "array", "items": _SCHEDULER0_JOB})
    if endpoint.method in {"POST", "PUT"}:
        return inputs + _body_inputs(route, usual, _SCHEDULER0_BODY)
    return inputs


def raw_inputs(site: Site) -> list[Input]:
    """Return whole bodies of any type, and the headers that every request can have."""
    form = "application/x-www-form-urlencoded"

    def requests(usual: Request, filling: Filling, size: int) -> list[Request]:
        return [usual._replace(body=usual.body + filling.text(size).encode())]

    inputs = []
    for pattern in ("/start/{id}", "/ping/{id}", "/scheduler/jobs", "/projects"):
        for content_type in ("application/json", "text/plain; charset=utf-16", form):
            start = b"frequency=60&name=" if content_type == form else b""
            headers = site.login | {"content-type": content_type}
            usual = Request("POST", site.path(pattern), start, headers)
            place = f"POST {pattern} as {content_type}"
            inputs.append(Input(place, "body", MAX_BODY, partial(requests, usual)))
        names = "content-type content-encoding content-length authorization x-api-key x-request-id"
        names += " user-agent webhook-id x-github-event x-forwarded-for cookie"
        usual = Request("POST", site.path(pattern), b"{}", site.login)
        headers = dict.fromkeys(names.split(), "header")
        inputs += _address_inputs(site, f"POST {pattern}", usual, headers)
    return inputs


def bus_inputs(site: Site) -> list[Input]:
    """Return the texts of each command of the bus."""
    login = {"api_key": site.login["x-api-key"], "api_secret": site.login["x-secret-key"]}

    def requests(
        others: Mapping[str, str], name: str, filling: Filling, size: int
    ) -> list[Request]:
        return [Request(BUS, "", _encoded({**others, name: filling.text(size)}))]

    inputs = []
    for command in sorted({*commands.ROUTES, *keiji.COMMANDS, "release", "subscribe"}):
        names = ["cmd", "job", "project", "idempotency_key", "taskID", *login]
        if command in commands.WITH_BODY:
            names += ["reason", "until", "at", "data", "missed"]
        for name in names:
            others = {"cmd": command, "job": "external" if command == "release" else "job", **login}
            fill = partial(requests, others, name)
            inputs.append(Input(f"bus {command} {name}", name, LINE_BYTES - 1000, fill))
    return inputs
