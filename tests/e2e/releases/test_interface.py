"""The first promise: every command, setting, route and name of a release still exists."""

import json
import re
from functools import cache

import pytest

from everbell.api.openapi import document
from everbell.api.openapi_shapes import spell_out
from everbell.api.table import ENDPOINTS
from everbell.client import records
from everbell.client.base import Record
from everbell.compat.earlier.routes import FORM
from everbell.domain import job
from everbell.domain.cluster import formats
from support.versions.releases import RELEASES, ask, checkout

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("interface of releases")]
each_release = pytest.mark.parametrize("release", RELEASES, ids=str)

SENT = {"Misfire", "Retry", "Then", "OnFailure", "Dst", "JobIn"}
BY_POSITION = {"POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD"}
MAPS = {"properties": 1, "schemas": 1, "responses": 1, "paths": 2, "mapping": 1, "content": 1}
"""Keys with maps of names below them, and how many levels: another name breaks no program."""
TEXTS = {"description", "summary", "title", "examples", "deprecated", "tags"}
WIDER = {"maximum": max, "maxLength": max, "maxItems": max, "minimum": min, "minLength": min}


@cache
def interface(release):
    return ask(release, None)


def command_breaks(old, new, at="everbell"):
    for name, values in old["options"].items():
        if new["options"].get(name) != values:
            yield f"{at} {name}"
    for name, choices in old["choices"].items():
        yield from (
            f"{at} {name} {it}" for it in set(choices) - set(new["choices"].get(name, choices))
        )
    if new["arguments"] < old["arguments"]:
        yield f"{at} takes fewer arguments"
    for name in set(new["required"]):
        if new["required"].count(name) > old["required"].count(name):
            yield f"{at} needs another {name}"
    for name, command in old["commands"].items():
        if name in new["commands"]:
            yield from command_breaks(command, new["commands"][name], f"{at} {name}")
        else:
            yield f"{at} {name}"


def call_breaks(old, new):
    """Yield why a call that fits the parameters `old` may not fit `new`."""
    kinds, known = {kind for _, kind, _ in new}, {name: rest for name, *rest in new}
    positions = [name for name, kind, _ in new if kind in BY_POSITION]
    for index, (name, kind, has_default) in enumerate(old):
        if kind.startswith("VAR_"):
            yield from [f"no *{name}"] * (kind not in kinds)
        elif kind in BY_POSITION and positions[index : index + 1] != [name]:
            yield from [f"{name} has moved"] * ("VAR_POSITIONAL" not in kinds)
        elif name not in known:
            yield from [f"no {name}"] * ("VAR_KEYWORD" not in kinds)
        elif has_default and not known[name][1]:
            yield f"{name} has no default"
    for name, kind, has_default in new:
        if not (has_default or kind.startswith("VAR_") or name in {one[0] for one in old}):
            yield f"needs {name}"


def schema_breaks(old, new, at="", names=0):
    """Yield the places where a program written for `old` could fail with `new`.

    `names`: so many levels of keys are names.
    """
    if isinstance(old, dict) and isinstance(new, dict):
        for key in old.keys() - (() if names else TEXTS):
            if key in new and not names and key in WIDER:
                yield from [f"{at}/{key} is tighter"] * (WIDER[key](old[key], new[key]) != new[key])
            elif key in new:
                below = names - 1 if names else MAPS.get(key, 0)
                yield from schema_breaks(old[key], new[key], f"{at}/{key}", below)
            elif names or key not in {*WIDER, "pattern", "enum"}:
                yield f"{at}/{key} is gone"
        if not names:
            added = new.keys() - old.keys() - TEXTS
            if new.get("requestBody", {}).get("required") is False:
                added.discard("requestBody")
            yield from (f"{at}/{key} is new" for key in sorted(added))
    elif isinstance(old, list) and isinstance(new, list):
        lost = [one for one in old if all(list(schema_breaks(one, other)) for other in new)]
        yield from (f"{at} lost {json.dumps(one)[:100]}" for one in lost)
    elif old != new and old not in (new if isinstance(new, list) else ()):
        yield f"{at} was {old!r}, is {new!r}"


def test_the_comparisons_find_what_breaks_a_program():
    old = {"properties": {"a": {"type": "string"}, "b": {"enum": ["x", "y"], "maxLength": 3}}}
    wider = {"properties": {"a": {"type": ["string", "null"]}, "b": {"maxLength": 4}, "c": {}}}
    assert list(schema_breaks(old, wider)) == []
    assert sorted(schema_breaks(old, {"properties": {"b": {"enum": ["x"], "maxLength": 2}}})) == [
        "/properties/a is gone",
        '/properties/b/enum lost "y"',
        "/properties/b/maxLength is tighter",
    ]
    assert list(schema_breaks({}, {"requestBody": {"required": False}})) == []
    assert list(schema_breaks({}, {"requestBody": {"required": True}})) == ["/requestBody is new"]
    a, b = (("a", "POSITIONAL_OR_KEYWORD", False), ("b", "POSITIONAL_OR_KEYWORD", True))
    assert list(call_breaks([a], [a, b])) == []
    assert list(call_breaks([b], [a, b])) == ["b has moved", "needs a"]
    assert list(call_breaks([b], [(*b[:2], False)])) == ["b has no default"]


@each_release
def test_commands_and_their_options(release):
    old, new = interface(release)["commands"], interface(None)["commands"]
    assert "--schedule" in old["commands"]["job"]["commands"]["create"]["options"]
    assert list(command_breaks(old, new)) == []


@each_release
def test_settings(release):
    old, new = interface(release)["settings"], interface(None)["settings"]
    found = schema_breaks({"properties": old}, {"properties": new})
    assert [one for one in found if not SETTINGS_STILL_WORK.search(one)] == []


SETTINGS_STILL_WORK = re.compile(
    "/extra"
    "|look_ahead/schema/maximum"  # a longer one is reduced, not refused
    "|process_timeout/schema/.*inimum|sender/schema/pattern"  # these allow more
)


def is_response(name):
    """Programs read the records of responses, and don't construct them."""
    kind = getattr(records, name.removeprefix("everbell.client."), None)
    is_record = isinstance(kind, type) and issubclass(kind, Record)
    return is_record and kind.__name__ not in SENT


@each_release
def test_python_names_and_signatures(release):
    old, new = interface(release)["python"], interface(None)["python"]
    assert "everbell.client.sync.jobs.Jobs.create" in old
    found = []
    for name, parameters in old.items():
        if name.startswith("imported ") or ("services." in name and not release.has_services):
            continue
        now = new.get(name, new.get(f"imported {name}", "gone"))
        if name == "everbell.Everbell.forget":  # internal, and in no page of its release
            continue
        if now == "gone":
            found.append(f"{name} is gone")
        elif parameters is not None and not is_response(name):
            found += [f"{name}: {why}" for why in call_breaks(parameters, now or [])]
    assert found == []


def api_of(release):
    text = document(ENDPOINTS)
    if release is not None:
        text = (checkout(release) / "docs/reference/openapi.json").read_text()
        # No request and no response contains the name of a shape.
        text = text.replace("SeamOut", "EditGapOut").replace("SlotToldOut", "SlotOutcomeOut")
    api = {key: json.loads(text)[key] for key in ("paths", "components")}
    for schema in api["components"]["schemas"].values():
        for pattern, field in schema.pop("patternProperties", {}).items():
            schema["properties"][pattern.strip("^$")] = field
    return api


def api_names(api):
    """Yield every route with its parameters, statuses and media types, and every field."""
    for path, methods in api["paths"].items():
        for method, it in methods.items():
            parameters = [one["name"] for one in it.get("parameters", ())]
            media = it.get("requestBody", {}).get("content", ())
            for name in (it["operationId"], *parameters, *it["responses"], *media):
                yield f"{method} {path} {name}"
    for name, schema in api["components"]["schemas"].items():
        yield from (f"{name}.{field}" for field in schema.get("properties", ()))


@each_release
def test_routes_and_their_fields(release):
    old, new = api_of(release), api_of(None)
    assert set(api_names(old)) - set(api_names(new)) <= {f"post /jobs {FORM}"}
    for name, schema in old["components"]["schemas"].items():
        before = set(schema.get("required", ()))
        now = set(new["components"]["schemas"][name].get("required", ()))
        assert before <= now if name.endswith("Out") else now <= before, name


def test_types_bounds_and_defaults_of_the_newest_release():
    """Where earlier releases differ from it, the newest one wins."""
    old = api_of(RELEASES[-1])
    spell_out(old)
    assert [at for at in schema_breaks(old, api_of(None)) if not API_STILL_WORKS.search(at)] == []


API_STILL_WORKS = re.compile(
    f"{FORM} is gone"  # no generator can use it; test_earlier_forms.py shows that it is accepted
    r"|JobPatch/properties/\w+/anyOf"  # the fields of JobIn, which is compared, without defaults
    "|JobIn/properties/(enabled|timezone)/default is gone"  # the server never had these
    "|(HoldIn|OlderJobIn)/anyOf is gone|success/type is new"  # these allow the same, or more
    '|/jobs/get/parameters lost {"name": "cursor"'  # a string, which may still be a number
    '|/failed-work/get/parameters lost {"name": "cursor"'  # its pattern allows more
    '|/output/get/parameters lost {"name": "last-event-id"'  # it may also be empty
    '|ReleaseIn/required lost "missed"'  # a request, which may omit it for a planned hold
)


@each_release
def test_javascript_names(release):
    def names(version):
        files = (checkout(version) / "clients/javascript").glob("*.d.ts")
        text = "\n".join(file.read_text() for file in files)
        exported = re.findall(r"^export (?:declare )?(?:abstract )?\w+ (\w+)", text, re.MULTILINE)
        return {*exported, *re.findall(r"^  (\w+) ?\(", text, re.MULTILINE)}

    assert {"JobOut", "skipNext"} <= names(release)
    assert names(release) - names(None) == set()


@pytest.mark.parametrize("release", RELEASES[1:], ids=str)
def test_the_tables_of_formats_list_what_a_release_can_read(release):
    """Each record of the release has exactly the fields and choices up to the release's format."""
    source = (checkout(release) / "src/everbell/__init__.py").read_text()
    assert f'__version__ = "{formats.VERSIONS[release.format]}' in source
    for name, (keys, choices) in interface(release)["records"].items():
        fields = formats.fields_of(getattr(job, name))
        known = [it for it in fields if it.format <= release.format]
        assert {it.key for it in known} == set(keys), name
        listed = {
            it.key: sorted(value for value, since in it.choices.items() if since <= release.format)
            for it in known
            if it.choices
        }
        assert listed == choices, name
