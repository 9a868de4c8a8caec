"""A change means the same through the API, a file, the command line and a form.

A new field of a job needs values in ``support.callers.job_values``.
"""

import json
import random
import re
import shlex
import shutil
from datetime import UTC, datetime
from functools import partial
from itertools import permutations
from pathlib import Path

import pytest

from everbell.cli.jobs.job_body import _FIELDS
from everbell.shapes.job import as_body
from everbell.telemetry.clock import SystemClock
from everbell.web.jobs.job_fields import FIELDS
from support.callers import job_values
from support.callers.interfaces import Interfaces, plain
from support.callers.job_values import (
    COMMON_FIELDS,
    INVALID,
    OTHER_JOBS,
    REQUIRED,
    VALUES,
    Change,
    fields_of,
    smallest_job,
)
from support.contracts.making import decision
from support.effort import EFFORT, deep_except

pytestmark = pytest.mark.slow
ENTRANCES = ("api", "file", "command", "form")
KINDS = list(REQUIRED)
JOB_KINDS = [kind for kind in KINDS if kind != "notify"]
SHARED = {"user": "nobody", "cwd": "/usr", "env": {"A": "b"}, "umask": "027"}
SHARED |= {"keep_background": True}
OPTIONS = {field: name.replace("_", "-") for name, field in _FIELDS.items()}
OPTIONS |= {"tags": "tag", "limits": "limit", "schedule": "schedule", "override": "override"}
OPTIONS |= {
    f"{kind}.{name}": name
    for kind, names in {
        "command": "cwd user umask",
        "script": "cwd user umask interpreter",
        "container": "cwd user",
        "http": "method body",
        "external": "grace",
    }.items()
    for name in names.split()
}
del OPTIONS["start_by_url"]  # a flag without a value
ALERT_OPTIONS = {"notify.jobs": "job", "notify.tags": "tag", "notify.quiet": "quiet-hours"}
ALERT_OPTIONS |= {"notify.to": "to", "notify.on": "on", "notify.after": "after"}
ALERT_OPTIONS |= {"notify.per_hour": "per-hour", "timezone": "tz"}


@pytest.fixture
def interfaces(cli, monkeypatch):
    now_us = SystemClock().now_us()  # a job that stops repeating starts at the time of the change
    monkeypatch.setattr(SystemClock, "now_us", lambda _: now_us)
    Path("everbell.toml").write_text(job_values.SETTINGS)
    with Interfaces(cli, ENTRANCES) as interfaces:
        for project in ENTRANCES:
            interfaces.set_secrets(project, job_values.SECRETS)
            for name in OTHER_JOBS:
                create(interfaces, project, smallest_job("http", name))
        yield interfaces


def create(interfaces, project, body):
    answer = interfaces.api("POST", "/jobs", body | {"project": project})
    assert answer.status == 201, answer.text
    return answer.data["id"]


def stored(interfaces, project, name="j"):
    return as_text(as_body(interfaces.jobs(project)[name]))


def as_text(body):
    """Return a job as JSON text, in which 0 and false differ."""
    # The number of a start URL depends on how many versions the job has had.
    return json.dumps(body | {"start_url_number": 1}, indent=1, sort_keys=True)


def patch(interfaces, project, body, name="j"):
    return interfaces.api("PATCH", f"/jobs/{interfaces.jobs(project)[name].id}", body)


def open_form(interfaces, project, name="j"):
    """Open the form of a job or an alert, and return the values of each field."""
    page = interfaces.open(f"jobs/{interfaces.jobs(project)[name].id}/edit")
    [form] = [form for form in page.forms if "Save" in form["buttons"]]
    texts = {}
    for field, text in form["fields"]:
        texts.setdefault(field, []).append(text)
    return texts


def random_job(interfaces, project, kind, chance, name="j", share=0.6):
    """Create a job with many awkward values. Those that don't fit the others are left out."""
    job_id = create(interfaces, project, smallest_job(kind, name))
    fields = fields_of(kind) + (["timezone", "description"] if kind == "notify" else COMMON_FIELDS)
    for field in fields:
        if chance.random() < share:
            change = Change(field, chance.choice(VALUES[field]))
            interfaces.api(
                "PUT", f"/jobs/{job_id}", change.applied_to(as_body(interfaces.jobs(project)[name]))
            )


# --- the same change through each entrance --------------------------------------------------------


def as_patch(change, before):
    """Return the patch for a change. Its tables remove the keys that the new value lacks."""
    old = before
    for key in change.path:
        old = (old or {}).get(key)

    def replacing(old, new):
        if not (isinstance(old, dict) and isinstance(new, dict)) or change.path[-1] == "data":
            return new
        if "kind" in new and new["kind"] != old["kind"]:
            return dict.fromkeys(old.keys() & SHARED.keys() & _fields_of_action(new)) | new
        return dict.fromkeys(old) | {key: replacing(old.get(key), new[key]) for key in new}

    return change._replace(value=replacing(old, change.value)).applied_to({})


def _fields_of_action(action):
    return {field.partition(".")[2] for field in fields_of(action["kind"])}


def wanted_body(change, before):
    """Return the whole job after a change, by the manual's rules."""
    body = change.applied_to(before)
    if change.path[0] == "retry":
        body["retry"] = {"max": 2} | body["retry"]  # the setting execution.retry_max
    return body


def apply_file(interfaces, body):
    Path("jobs.json").write_text(json.dumps({"jobs": [body]}))
    return interfaces.cli("apply", "-f", "jobs.json", "--project", "file") == 0


def edit_by_command(interfaces, change, is_alert):
    """Return whether the command line has accepted a change; None = it has no option for it."""
    option = (ALERT_OPTIONS if is_alert else OPTIONS).get(change.field)
    values = change.value if isinstance(change.value, list) else [change.value]
    if change.field == "data":
        option = "data"
        values = [json.dumps(change.value)]
    if option is None or values in ([], [" "]):  # a blank option is taken for an unset variable
        return None
    if change.field in {"dst.gap", "delivery", "leftovers"}:
        values = [change.value.replace("_", "-")]
    words = [f"--{option}={value}" for value in values]
    return (
        interfaces.cli("alert" if is_alert else "job", "edit", "j", "--project=command", *words)
        == 0
    )


def name_in_form(change, kind):
    if kind == "notify":
        return change.path[-1]
    if change.field == "schedule":
        return "cron"
    for name, field in FIELDS.items():
        if field.path == "/".join(change.path) and (not field.kinds or kind in field.kinds):
            return name
    return None


def can_be_typed(change):
    """Return whether a form has a text for the value. It can keep the others, but not take them."""
    text = json.dumps(change.value)
    if change.field in {"description", "schedule"}:
        return change.value == change.value.strip() and "\r" not in change.value
    unusual = ("\\r", "lines ", '" a"', '[" "]', '"a,b", "team', "1.23456789", "say", '["late"')
    return not any(part in text for part in unusual)


def edit_by_form(interfaces, change, kind, *, is_valid):
    """Type what the form of the patched job shows. Return as ``edit_by_command`` does."""
    name = name_in_form(change, kind)
    if name is None or not (can_be_typed(change) if is_valid else change.field in INVALID):
        return None
    text = open_form(interfaces, "api")[name] if is_valid else str(change.value)
    if change.field == "notify.to":  # the form hides URLs
        text = "\n".join(change.value)
    open_form(interfaces, "form")
    choice = {"when": "cron"} if name == "cron" else {}
    return interfaces.press("Save", **choice, **{name: text}).status == 200


def notes_of_command(interfaces):
    lines = interfaces.cli.err.splitlines()
    notes = {line.partition(": ")[2] for line in lines if line.startswith(("note: ", "warning: "))}
    # `alert edit` explains its options `--quiet-hours`, by this machine's zone, and `--after`.
    about_options = ("its quiet hours, reminders", "a job that often fails")
    return {text for text in notes if not text.startswith(about_options)}


def assert_same_warnings(interfaces, entrance, notes):
    """Compare what an entrance has just shown with the API's notes."""
    expected = {text.replace("--project api", f"--project {entrance}") for text in notes}
    if entrance == "form":
        # Pages have their own times and advice for these; see test_change_advice.py.
        expected = {re.sub("(has run for|loses a run).*", r"\1", text) for text in expected}
        page = squeezed(interfaces.person.page.text)
        assert [text for text in expected if squeezed(text) not in page] == []
        assert expected or "savedj;" not in page
    else:
        assert notes_of_command(interfaces) == expected, entrance


def squeezed(text):
    """The text of a page has spaces around its code."""
    return plain(text).replace(" ", "")


def changes_for(kind, seed):
    """Return a change of each field of a kind, and of its share of the others, in random order."""
    chance = random.Random(f"{kind} {seed}")
    common = random.Random(seed).sample(COMMON_FIELDS, len(COMMON_FIELDS))
    share = ["timezone"] if kind == "notify" else common[JOB_KINDS.index(kind) :: len(JOB_KINDS)]
    fields = [*fields_of(kind), *share]
    changes = [Change(field, chance.choice(VALUES[field])) for field in fields]
    changes += [Change(field, INVALID[field]) for field in fields if field in INVALID]
    if kind == "queue":  # for Python, these two are equal
        return [*chance.sample(changes, len(changes)), Change("data", [0]), Change("data", [False])]
    return chance.sample(changes, len(changes))


@pytest.mark.parametrize("seed", range(EFFORT))
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.system
def test_each_entrance_stores_the_same_change_or_all_refuse_it(interfaces, kind, seed):
    for project in ENTRANCES:
        create(interfaces, project, smallest_job(kind))
    for change in changes_for(kind, seed):
        if change.field == "python.kwargs" and "null" in json.dumps(change.value):
            continue  # in a patch, null removes a key
        before = as_body(interfaces.jobs("api")["j"])
        body = as_patch(change, before)
        answer = patch(interfaces, "api", body)
        is_accepted = answer.status == 200
        is_typed = is_accepted or change.value == INVALID.get(change.field)
        in_file = wanted_body(change, as_body(interfaces.jobs("file")["j"]))
        edits = {
            "file": partial(apply_file, interfaces, in_file),
            "command": partial(edit_by_command, interfaces, change, is_alert=kind == "notify"),
            "form": partial(edit_by_form, interfaces, change, kind, is_valid=is_accepted),
        }
        for entrance, edit in edits.items():
            result = edit() if is_typed or entrance != "form" else None
            if result is None:
                patch(interfaces, entrance, body)
            else:
                assert result == is_accepted, (entrance, change, interfaces.cli.err)
            assert stored(interfaces, entrance) == stored(interfaces, "api"), (entrance, change)
            if result:
                assert_same_warnings(interfaces, entrance, json.loads(answer.text).get("notes", []))


def claim_if_due(interfaces, monthly_job, now_us):
    if monthly_job.next_slot_us == now_us:
        claim = decision(monthly_job, next_us=now_us + 31 * 86_400 * 1_000_000)
        interfaces.run(interfaces.services.store.decide("n1", [claim], now_us))


def set_clock(monkeypatch, hour):
    """Move to an hour of a month's first day, and return that time."""
    now_us = int(datetime(2031, 3, 1, hour, tzinfo=UTC).timestamp()) * 1_000_000
    monkeypatch.setattr(SystemClock, "now_us", lambda _: now_us)
    return now_us


@pytest.mark.parametrize(
    ("old", "new", "warning"),
    [
        ("0 6 1 * *", "0 9 1 * *", "runs it again"),
        ("0 9 1 * *", "0 6 1 * *", "loses a run"),
        ("0 9 * * *", "* 9 * * *", "every minute"),
        ("0 9 1 * *", "0 10 1 * *", None),
    ],
)
def test_each_entrance_warns_of_the_same_schedule(cli, monkeypatch, old, new, warning):
    Path("everbell.toml").write_text(job_values.SETTINGS)
    set_clock(monkeypatch, 5)
    job = smallest_job("http") | {"schedule": old, "timezone": "UTC"}
    with Interfaces(cli, ENTRANCES) as interfaces:
        for project in ENTRANCES:
            create(interfaces, project, job)
        six_us = set_clock(monkeypatch, 6)
        for project in ENTRANCES:
            claim_if_due(interfaces, interfaces.jobs(project)["j"], six_us)
        set_clock(monkeypatch, 7)
        notes = json.loads(patch(interfaces, "api", {"schedule": new}).text).get("notes", [])
        assert [warning in text for text in notes] == ([True] if warning else [])
        assert apply_file(interfaces, job | {"schedule": new})
        assert_same_warnings(interfaces, "file", notes)
        assert edit_by_command(interfaces, Change("schedule", new), is_alert=False)
        assert_same_warnings(interfaces, "command", notes)
        open_form(interfaces, "form")
        preview = interfaces.press("Preview", when="cron", cron=new).text
        assert (warning in preview) if warning else ("After you save" not in preview)
        assert interfaces.jobs("form")["j"].definition.schedule == old
        interfaces.press("Save")
        assert_same_warnings(interfaces, "form", notes)


def test_each_entrance_names_a_dropped_exclusion(interfaces):
    job = smallest_job("http") | {"schedule": "0 9 1 * *"}
    for project in ENTRANCES:
        create(interfaces, project, job | {"exclude": ["2001-12-24", "2999-12-23", "2999-12-24"]})
    change = Change("exclude", ["2999-12-23"])
    note = "job `j` no longer has these exclusions: `2999-12-24`"

    assert note in patch(interfaces, "api", {"exclude": change.value}).text
    assert apply_file(interfaces, change.applied_to(job))
    assert_same_warnings(interfaces, "file", [note])
    assert (
        interfaces.cli("job", "edit", "j", "--project=command", "-q", "--exclude", *change.value)
        == 0
    )
    assert_same_warnings(interfaces, "command", [note])
    assert edit_by_form(interfaces, change, "http", is_valid=True)
    assert_same_warnings(interfaces, "form", [note])


WORDS = {
    "http": f"--http {job_values.URL}",
    "command": "-- true",
    "script": "--script date.sh",
    "container": "--container db -- true",
    "queue": "--queue mail",
    "external": "--external",
}
KIND_CHANGES = list(permutations(JOB_KINDS, 2))
USUAL_KIND_CHANGES = [("command", "script"), ("script", "command"), ("container", "command")]
USUAL_KIND_CHANGES += [("command", "http"), ("http", "external"), ("script", "container")]


@pytest.mark.parametrize(("old", "new"), deep_except(USUAL_KIND_CHANGES, among=KIND_CHANGES))
def test_another_kind_keeps_what_processes_share_and_warns_of_a_lost_user(interfaces, old, new):
    Path("date.sh").write_text(REQUIRED["script"]["text"])
    job = smallest_job(old)
    job["action"] |= {
        name: SHARED[name] for name in SHARED.keys() & _fields_of_action(job["action"])
    }
    for project in ENTRANCES:
        create(interfaces, project, job | {"overlap": "queue"})
    action = smallest_job(new)["action"]
    is_kept = {old, new} == {"command", "script"}
    said = {"api": patch(interfaces, "api", {"action": action}).text}
    overlap = {} if new == "external" else {"overlap": "queue"}
    assert apply_file(interfaces, job | overlap | {"action": action | (SHARED if is_kept else {})})
    said["file"] = interfaces.cli.err
    if new in WORDS:
        leaves = "--no-container" if (old, new) == ("container", "command") else ""
        assert (
            interfaces.cli(*shlex.split(f"job edit j --project command {leaves} {WORDS[new]}")) == 0
        )
        said["command"] = interfaces.cli.err
    shown = open_form(interfaces, "api")
    open_form(interfaces, "form")
    typed = {name: shown[name] for name, field in FIELDS.items() if new in field.kinds}
    said["form"] = interfaces.press("Save", kind=new, **typed).text
    for entrance, text in said.items():
        assert stored(interfaces, entrance) == stored(interfaces, "file"), entrance
        has_lost_user = "user" in job["action"] and not is_kept
        assert ("no longer runs as the user" in text) == has_lost_user, entrance


@pytest.mark.parametrize(
    ("setting", "kind", "expected"), [(2, "http", 2), (500, "http", 100), (0, "notify", 100)]
)
def test_a_first_retry_keeps_the_number_that_applied(cli, setting, kind, expected):
    Path("everbell.toml").write_text(f"[execution]\nretry_max = {setting}\n")
    with Interfaces(cli, ENTRANCES) as interfaces:
        for project in ENTRANCES:
            create(interfaces, project, smallest_job(kind))
        patch(interfaces, "api", {"retry": {"delay": "5m"}})
        assert cli("job", "edit", "j", "--project", "command", "--retry-delay", "5m") == 0
        assert interfaces.jobs("api")["j"].definition.retry.max == expected
        assert stored(interfaces, "command") == stored(interfaces, "api")
        if kind == "notify":
            return
        open_form(interfaces, "form")
        interfaces.press("Save", delay="5m", retries="7")
        open_form(interfaces, "form")
        interfaces.press("Save", retries="")
        assert stored(interfaces, "form") == stored(interfaces, "api")


# --- a form changes what was edited ---------------------------------------------------------------


@pytest.mark.parametrize("seed", range(EFFORT))
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.system
def test_a_form_changes_only_the_edited_field(interfaces, kind, seed):
    random_job(interfaces, "form", kind, random.Random(f"{kind} {seed}"), share=0.8)
    before = interfaces.jobs("form")["j"]
    open_form(interfaces, "form")
    assert "Saved j" in interfaces.press("Save").text
    assert stored(interfaces, "form") == as_text(as_body(before))
    assert interfaces.jobs("form")["j"].version == before.version
    open_form(interfaces, "form")
    assert interfaces.press("Save", name="").status == 422
    assert "Saved k" in interfaces.press("Save", name="k").text
    renamed = as_body(before) | {"name": "k"}
    assert stored(interfaces, "form", "k") == as_text(renamed)


LISTS = [field for field, values in VALUES.items() if isinstance(values[0], list)]
LISTS = [field for field in LISTS if field not in {"retry.on", "notify.on", "python.args"}]


@pytest.mark.parametrize("kind", ["command", "script", "http", "notify"])
@pytest.mark.system
def test_an_edited_list_keeps_its_other_items(interfaces, kind):
    """An empty line at the end makes the form read the text again, as a new item would."""
    common = COMMON_FIELDS if kind == "command" else ()
    job_id = create(interfaces, "form", smallest_job(kind))
    for field in (*fields_of(kind), *common):
        is_table = field.endswith((".env", ".headers"))
        for value in VALUES[field] if field in LISTS or is_table else ():
            change = Change(field, value)
            assert interfaces.api(
                "PUT", f"/jobs/{job_id}", change.applied_to(smallest_job(kind))
            ).data
            before = stored(interfaces, "form")
            name = name_in_form(change, kind)
            [text] = open_form(interfaces, "form")[name]
            is_shell_line = field == "command.argv" and value[0] == "/bin/sh"
            if not is_shell_line:  # it is one item, and keeps every character
                assert interfaces.press("Save", **{name: f"{text}\n"}).status == 200, change
                assert stored(interfaces, "form") == before, change


# --- exports --------------------------------------------------------------------------------------


def meanings(interfaces, project):
    """Return the jobs of a project, with the names of the followers that would really start."""
    jobs = interfaces.jobs(project)
    names = {key: job.name for job in jobs.values() for key in (str(job.id), job.uuid, job.name)}
    bodies = {name: as_body(job) for name, job in jobs.items()}
    for body in bodies.values():
        body["then"] = [link | {"job": names.get(link["job"])} for link in body["then"]]
    return json.dumps(bodies, indent=1, sort_keys=True)


@pytest.mark.parametrize("seed", range(EFFORT))
@pytest.mark.parametrize("entrance", ["command", "api"])
@pytest.mark.system
def test_an_export_means_the_same_on_another_server(
    interfaces, installation, tmp_path, monkeypatch, entrance, seed
):
    chance = random.Random(seed)
    for kind in KINDS:
        random_job(interfaces, "file", kind, chance, name=kind, share=0.3)
    report, mail = (interfaces.jobs("file")[name] for name in OTHER_JOBS)
    then = [{"job": str(report.id)}, {"job": mail.uuid, "on": "failure"}]
    create(interfaces, "file", smallest_job("http", "by-id") | {"then": then})
    assert (
        interfaces.cli("export", "--project", str(interfaces.ids["file"]), "--format", "json") == 0
    )
    exported = interfaces.cli.out
    assert "like ids" not in interfaces.cli.err

    other = shutil.copytree(installation, tmp_path / "other")
    monkeypatch.chdir(other)
    Path("everbell.toml").write_text(job_values.SETTINGS + '[server]\ntimezone = "Asia/Tokyo"\n')
    with Interfaces(interfaces.cli, ("file", "second")) as elsewhere:
        elsewhere.set_secrets("file", job_values.SECRETS)
        if entrance == "api":
            answer = elsewhere.api("POST", "/apply", json.loads(exported))
            assert answer.status == 200, answer.text
        else:
            Path("jobs.json").write_text(exported)
            assert interfaces.cli("apply", "-f", "jobs.json") == 0, interfaces.cli.err
        assert meanings(elsewhere, "file") == meanings(interfaces, "file")
        without_version = {"project": "second", "jobs": [smallest_job("http")]}
        assert elsewhere.api("POST", "/apply", without_version).status == 200
        assert elsewhere.jobs("second")["j"].definition.timezone == "Asia/Tokyo"


def test_an_export_warns_of_names_that_look_like_ids(interfaces):
    assert interfaces.api("POST", "/projects", {"name": "2024"}).status == 201
    create(interfaces, "2024", smallest_job("http") | {"then": [{"job": "999"}]})
    assert interfaces.cli("export") == 0
    assert "names of projects as ids first: 2024" in interfaces.cli.err
    assert "another job may start: 999 after j" in interfaces.cli.err


def test_a_change_may_name_the_project_by_its_id_as_text(interfaces):
    create(interfaces, "api", smallest_job("http"))
    project_id = interfaces.jobs("api")["j"].project_id
    assert patch(interfaces, "api", {"project": str(project_id)}).status == 200
    assert patch(interfaces, "api", {"project": str(project_id + 1)}).status == 422
