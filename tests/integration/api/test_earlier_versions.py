"""What programs and databases of an earlier version rely on: `earlier/` holds its own output.

`openapi.json` there is the API's description without its texts, `database.sql` a whole database,
`answers.json` what that version answered about the jobs, runs and holds in it.
"""

import json
import sqlite3
from pathlib import Path

from everbell.api.app import create_app
from everbell.api.openapi import document
from everbell.api.table import ENDPOINTS
from everbell.config.schema import Settings
from everbell.services.context import Services
from everbell.stores.sqlite import SqliteStore
from everbell.telemetry.clock import SystemClock, SystemEntropy
from support.asgi import AsgiClient

EARLIER = Path(__file__).parent / "earlier"
MAPS = {"properties": 1, "schemas": 1, "responses": 1, "paths": 2, "mapping": 1}
"""Keys with maps of names below them, and how many levels: another name breaks no program."""

_JOB = "/components/schemas/JobIn/properties"
_PATCH = "/components/schemas/JobPatch/properties"
REPAIRED = (
    f"{_JOB}/limits/items/",
    f"{_JOB}/run_on/pattern",
    f"{_JOB}/owner/maxLength",
    f"{_PATCH}/owner/",
    "/components/schemas/ApplyIn/properties/owner/maxLength",
    f"{_PATCH}/limits/",
    f"{_PATCH}/run_on/",
    "/components/schemas/DrainIn/properties/reason/",
    "/components/schemas/OlderJobIn/properties/interpreter/",
    "/components/schemas/OlderJobIn/properties/timezone_offset/",
    "/paths//jobs/post/requestBody/content/application/x-www-form-urlencoded/schema/deprecated",
    "/components/schemas/OnFailure/properties/park_after/",
    "/components/schemas/OlderJobIn/properties/callback_url/maxLength",
    *(
        f'/paths//simulate/get/parameters lost {{"in": "query", "name": "{name}"'
        for name in ("down", "date")  # they accept more: `2:00-4:00`, `tomorrow`
    ),
)
"""Places with bounds that are wider now, or were checked before but not described correctly."""

RENAMED = {"SeamOut": "EditGapOut", "SlotToldOut": "SlotOutcomeOut"}
"""Names of shapes: no request and no answer contains them."""


def earlier_api():
    text = (EARLIER / "openapi.json").read_text()
    for old, new in RENAMED.items():
        text = text.replace(old, new)
    return json.loads(text)


def differences(old, new, at="", names=0):
    """Yield the places where a program written for `old` could fail with `new`.

    `names`: so many levels of keys are names.
    """
    if isinstance(old, dict) and isinstance(new, dict):
        for key, value in old.items():
            if key not in new:
                yield f"{at}/{key} is gone"
            else:
                below = names - 1 if names else MAPS.get(key, 0)
                yield from differences(value, new[key], f"{at}/{key}", below)
        if not names:
            added = set(new) - set(old) - {"description", "summary", "title"}
            yield from (f"{at}/{key} is new" for key in sorted(added))
    elif isinstance(old, list) and isinstance(new, list):
        lost = [one for one in old if all(list(differences(one, other)) for other in new)]
        yield from (f"{at} lost {json.dumps(one)[:200]}" for one in lost)
    elif old != new:
        yield f"{at} was {old!r}, is {new!r}"


def newly_required(old, new):
    """Yield the fields that a request must have now and did not need before."""
    for name, schema in old["components"]["schemas"].items():
        if not name.endswith("Out"):
            now = new["components"]["schemas"][name].get("required", ())
            yield from (f"{name}.{one}" for one in set(now) - set(schema.get("required", ())))


def test_programs_written_for_the_earlier_api_still_work():
    old = earlier_api()
    new = {key: value for key, value in json.loads(document(ENDPOINTS)).items() if key in old}
    assert [one for one in differences(old, new) if not one.startswith(REPAIRED)] == []
    assert list(newly_required(old, new)) == []


def test_the_comparison_finds_what_breaks_a_program():
    old = {"properties": {"a": {"type": "string"}, "b": {"enum": ["x", "y"]}}, "required": ["a"]}
    more = {"type": "integer", "description": "new"}
    new = {"properties": {**old["properties"], "c": more}, "required": ["a", "c"]}
    assert list(differences(old, new)) == []
    shorter = {"properties": {"a": {"type": "string", "maxLength": 3}}, "required": []}
    assert list(differences(old, shorter)) == [
        "/properties/a/maxLength is new",
        "/properties/b is gone",
        '/required lost "a"',
    ]
    other = {"properties": {"a": {"type": "integer"}, "b": {"enum": ["x"]}}, "required": ["a"]}
    assert list(differences(old, other)) == [
        "/properties/a/type was 'string', is 'integer'",
        '/properties/b/enum lost "y"',
    ]


def without_new_fields(answer, earlier):
    fields = {key: answer[key] for key in earlier}
    for key in {"action", "check"} & set(earlier):
        fields[key] = fields[key] and without_new_fields(fields[key], earlier[key])
    return fields


async def test_a_database_of_the_earlier_version_is_read_as_it_was(tmp_path):
    path = tmp_path / "everbell.db"
    with sqlite3.connect(path) as database:
        database.executescript((EARLIER / "database.sql").read_text())
        database.execute("PRAGMA application_id = 1163280945")
        database.execute("PRAGMA user_version = 15")
    database.close()
    store = await SqliteStore.open(path)
    services = Services(
        store=store,
        clock=SystemClock(),
        entropy=SystemEntropy(),
        settings=Settings(),
        secret_key=b"k" * 32,
    )
    client = AsgiClient(create_app(services), local=True)
    earlier = json.loads((EARLIER / "answers.json").read_text())
    try:
        for name, known in earlier["jobs"].items():
            shown = (await client.get(f"/jobs/{known['id']}")).data
            assert without_new_fields(shown, known) == known, name
            versions = await store.job_versions(known["id"])
            assert [one.version for one in versions] == list(range(1, known["version"] + 1))
            assert versions[-1].definition.schedule == known["schedule"]
        run = (await client.get(f"/runs/{earlier['run']['id']}")).data
        assert without_new_fields(run, earlier["run"]) == earlier["run"]
        holds = (await client.get("/holds")).data
        assert [{key: hold[key] for key in earlier["holds"][0]} for hold in holds] == earlier[
            "holds"
        ]
    finally:
        await store.close()
