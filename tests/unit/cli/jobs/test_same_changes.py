"""A change means the same through the API, a file, the command line and a form.

Each of these *entrances* has a project of its name, with its own copy of the job `j`. A test makes
one change through each entrance, and compares the stored jobs and the warnings. A job's *kind* is
that of its action; a job of the kind `notify` is an alert.

A new field of a job needs values in ``support.callers.job_values``.
"""

import html
import json
import random
import re
import shlex
import shutil
from datetime import UTC, datetime
from itertools import permutations
from pathlib import Path
from typing import NamedTuple

import pytest

from everbell.cli.messages import EXIT_OK
from everbell.domain.jobs.field_table import JOB_FIELDS
from everbell.domain.times import DAY_US
from everbell.shapes.job import as_body
from everbell.system import SystemClock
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
PROCESS_FIELDS = {"user": "nobody", "cwd": "/usr", "env": {"A": "b"}, "umask": "027"}
PROCESS_FIELDS |= {"keep_background": True}

# The option of `job edit` or `alert edit` for each field that has one.
OPTIONS = {it.path: it.option.name.replace("_", "-") for it in JOB_FIELDS if it.option}
OPTIONS |= {"schedule": "schedule", "override": "override"}
OPTIONS |= {"command.cwd": "cwd", "command.user": "user", "command.umask": "umask"}
OPTIONS |= {"script.cwd": "cwd", "script.user": "user", "script.umask": "umask"}
OPTIONS |= {"script.interpreter": "interpreter", "container.cwd": "cwd", "container.user": "user"}
OPTIONS |= {"http.method": "method", "http.body": "body", "external.grace": "grace"}
del OPTIONS["start_by_url"]  # a flag without a value
ALERT_OPTIONS = {"notify.jobs": "job", "notify.tags": "tag", "notify.quiet": "quiet-hours"}
ALERT_OPTIONS |= {"notify.to": "to", "notify.on": "on", "notify.after": "after"}
ALERT_OPTIONS |= {"notify.per_hour": "per-hour", "timezone": "tz"}


@pytest.fixture
def interfaces(cli, monkeypatch):
    """Each project has the secrets and the other jobs that the values refer to."""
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


def create_everywhere(interfaces, body):
    for project in ENTRANCES:
        create(interfaces, project, body)


def body_of(interfaces, project, name="j"):
    return as_body(interfaces.jobs(project)[name])


def stored(interfaces, project, name="j"):
    return as_text(body_of(interfaces, project, name))


def as_text(body):
    """Return a job as JSON text, in which 0 and false differ."""
    # The number of a start URL depends on how many versions the job has had.
    return json.dumps(body | {"start_url_number": 1}, indent=1, sort_keys=True)


def process_fields_of(kind):
    """Return those of the PROCESS_FIELDS that a kind of action has."""
    return {
        name: value for name, value in PROCESS_FIELDS.items() if f"{kind}.{name}" in fields_of(kind)
    }


def create_random_job(interfaces, project, kind, chance, *, name="j", share):
    """Give a share of a job's fields awkward values. Those that don't fit the others are lost."""
    job_id = create(interfaces, project, smallest_job(kind, name))
    fields = fields_of(kind) + (["timezone", "description"] if kind == "notify" else COMMON_FIELDS)
    for field in fields:
        if chance.random() < share:
            change = Change(field, chance.choice(VALUES[field]))
            body = change.applied_to(body_of(interfaces, project, name))
            interfaces.api("PUT", f"/jobs/{job_id}", body)


# --- how each entrance takes a change; `apply_file` and `edit_by_*` return whether it accepts -----


def patch(interfaces, project, body, name="j"):
    return interfaces.api("PATCH", f"/jobs/{interfaces.jobs(project)[name].id}", body)


def as_patch(change, job):
    """Return the patch that replaces a field's value, where a plain one would merge objects."""
    old = job
    for key in change.path:
        old = (old or {}).get(key)
    value = change.value if change.path[-1] == "data" else with_nulls(change.value, old)
    return Change(change.field, value).applied_to({})


def with_nulls(new, old):
    """Return a new value with null for each key that only the old one has, which removes it."""
    if not (isinstance(old, dict) and isinstance(new, dict)):
        return new
    if "kind" in new and new["kind"] != old["kind"]:  # only these fields could survive
        return dict.fromkeys(old.keys() & process_fields_of(new["kind"]).keys()) | new
    return dict.fromkeys(old) | {key: with_nulls(new[key], old.get(key)) for key in new}


def apply_file(interfaces, body):
    Path("jobs.json").write_text(json.dumps({"jobs": [body]}))
    return interfaces.cli("apply", "-f", "jobs.json", "--project", "file") == EXIT_OK


def edit_by_file(interfaces, change):
    body = change.applied_to(body_of(interfaces, "file"))
    if change.path[0] == "retry":  # the other entrances start from the setting execution.retry_max
        body["retry"] = {"max": 2} | body["retry"]
    return apply_file(interfaces, body)


def options_for(change, kind):
    """Return the options that express a change; [] if the command line has none."""
    option = (ALERT_OPTIONS if kind == "notify" else OPTIONS).get(change.field)
    if option is None or change.value in (" ", [" "]):  # a blank is taken for an unset variable
        values = []
    elif change.field == "data":
        values = [json.dumps(change.value)]
    elif change.field in {"dst.gap", "delivery", "leftovers"}:
        values = [change.value.replace("_", "-")]
    else:
        values = change.value if isinstance(change.value, list) else [change.value]
    return [f"--{option}={value}" for value in values]


def edit_by_command(interfaces, change, kind):
    noun = "alert" if kind == "notify" else "job"
    options = options_for(change, kind)
    return interfaces.cli(noun, "edit", "j", "--project=command", *options) == EXIT_OK


def open_form(interfaces, project, name="j"):
    """Open the form of a job or an alert, and return the values of each field."""
    page = interfaces.open(f"jobs/{interfaces.jobs(project)[name].id}/edit")
    [form] = [form for form in page.forms if "Save" in form["buttons"]]
    texts = {}
    for field, text in form["fields"]:
        texts.setdefault(field, []).append(text)
    return texts


def name_in_form(change, kind):
    """Return the name of the input for a change; None if the form has none."""
    if kind == "notify":
        return change.path[-1]
    if change.field == "schedule":
        return "cron"
    for name, field in FIELDS.items():
        if field.path == "/".join(change.path) and (not field.kinds or kind in field.kinds):
            return name
    return None


def can_be_typed(change, kind, *, is_valid):
    """Return whether the form has an input for the field, and a text for the value."""
    if name_in_form(change, kind) is None:
        return False
    if not is_valid:
        return change.value == INVALID.get(change.field)
    if change.field in {"description", "schedule"}:
        return change.value == change.value.strip() and "\r" not in change.value
    # Parts of the awkward VALUES that a form can keep, but not take.
    awkward = ("\\r", "lines ", '" a"', '[" "]', '"a,b", "team', "1.23456789", "say", '["late"')
    awkward += ("15.250000Z",)  # it shows times in whole seconds
    return not any(part in json.dumps(change.value) for part in awkward)


def edit_by_form(interfaces, change, kind, *, is_valid):
    """Type what the form of the API's job shows after the change, or else the invalid value."""
    name = name_in_form(change, kind)
    text = open_form(interfaces, "api")[name] if is_valid else str(change.value)
    if change.field == "notify.to":  # the form hides URLs
        text = "\n".join(change.value)
    open_form(interfaces, "form")
    choice = {"when": "cron"} if name == "cron" else {}
    return interfaces.press("Save", **choice, **{name: text}).status == 200


def notes_of_command(interfaces):
    lines = interfaces.cli.err.splitlines()
    notes = {line.partition(": ")[2] for line in lines if line.startswith(("note: ", "warning: "))}
    # `alert edit` explains its option `--quiet-hours` by this machine's zone.
    return {text for text in notes if not text.startswith("its quiet hours, reminders")}


def assert_same_warnings(interfaces, entrance, api_notes):
    """Compare what an entrance has just shown with the API's notes."""
    expected = {text.replace("--project api", f"--project {entrance}") for text in api_notes}
    if entrance == "form":
        assert_page_warns(interfaces.person.page, expected)
    else:
        assert notes_of_command(interfaces) == expected, entrance


def warnings_on(page):
    """Return the warnings about the change above the page, and those about the job within it."""
    paragraphs = re.findall(
        r'<p(?:><b>Warning:</b>| class="warning">)(.*?)</p>', page.html, re.DOTALL
    )
    return {squeezed(html.unescape(re.sub("<[^>]*>", "", markup))) for markup in paragraphs}


def assert_page_warns(page, notes):
    shown = warnings_on(page)
    unexpected = set(shown)
    for note in notes:
        # A page has its own words for a hint that names a command or an option.
        statement = note.partition("; ")[0] if re.search("`everbell |--[a-z]", note) else note
        matching = {warning for warning in shown if squeezed(statement) in warning}
        assert matching, (note, shown)
        unexpected -= matching
    assert unexpected == set()


def squeezed(text):
    """The text of a page has spaces around its code."""
    return plain(text).replace(" ", "")


# --- the same change through each entrance --------------------------------------------------------


def changes_for(kind, seed):
    """Return valid and invalid changes of a kind's fields, in random order."""
    chance = random.Random(f"{kind} {seed}")
    # The fields that all jobs have are divided among the kinds, so that each is tried once.
    common = random.Random(seed).sample(COMMON_FIELDS, len(COMMON_FIELDS))
    share = ["timezone"] if kind == "notify" else common[JOB_KINDS.index(kind) :: len(JOB_KINDS)]
    fields = [*fields_of(kind), *share]
    changes = [Change(field, chance.choice(VALUES[field])) for field in fields]
    changes += [Change(field, INVALID[field]) for field in fields if field in INVALID]
    changes = chance.sample(changes, len(changes))
    if kind == "queue":  # for Python, these two are equal
        changes += [Change("data", [0]), Change("data", [False])]
    # A patch can't set an argument to null, because null removes a key.
    return [it for it in changes if it.field != "python.kwargs" or "null" not in json.dumps(it)]


class Reference(NamedTuple):
    """What the API has done with a change."""

    change: Change
    patch: dict
    is_accepted: bool
    notes: list[str]


def change_through_api(interfaces, change):
    body = as_patch(change, body_of(interfaces, "api"))
    answer = patch(interfaces, "api", body)
    return Reference(change, body, answer.status == 200, answer.json().get("notes", []))


def assert_like_the_api(interfaces, entrance, is_accepted, reference):
    """The entrance accepts or refuses as the API did, with the same job and the same warnings."""
    assert is_accepted == reference.is_accepted, (entrance, reference.change, interfaces.cli.err)
    assert stored(interfaces, entrance) == stored(interfaces, "api"), (entrance, reference.change)
    if is_accepted:
        assert_same_warnings(interfaces, entrance, reference.notes)


def keep_in_step(interfaces, entrance, reference):
    """Patch the job of an entrance that can't express a change, so that the next starts equal."""
    patch(interfaces, entrance, reference.patch)
    assert stored(interfaces, entrance) == stored(interfaces, "api"), (entrance, reference.change)


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("seed", range(EFFORT))
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.system
def test_each_entrance_stores_the_same_change_or_all_refuse_it(interfaces, kind, seed):
    create_everywhere(interfaces, smallest_job(kind))

    for change in changes_for(kind, seed):
        reference = change_through_api(interfaces, change)

        # A file can express every change.
        is_accepted = edit_by_file(interfaces, change)
        assert_like_the_api(interfaces, "file", is_accepted, reference)

        # The command line needs an option for it.
        if options_for(change, kind):
            is_accepted = edit_by_command(interfaces, change, kind)
            assert_like_the_api(interfaces, "command", is_accepted, reference)
        else:
            keep_in_step(interfaces, "command", reference)

        # The form needs an input for it.
        if can_be_typed(change, kind, is_valid=reference.is_accepted):
            is_accepted = edit_by_form(interfaces, change, kind, is_valid=reference.is_accepted)
            assert_like_the_api(interfaces, "form", is_accepted, reference)
        else:
            keep_in_step(interfaces, "form", reference)


def set_clock(monkeypatch, hour):
    """Move to an hour of a month's first day, and return that time."""
    now_us = int(datetime(2031, 3, 1, hour, tzinfo=UTC).timestamp()) * 1_000_000
    monkeypatch.setattr(SystemClock, "now_us", lambda _: now_us)
    return now_us


def job_with(schedule):
    return smallest_job("http") | {"schedule": schedule, "timezone": "UTC"}


@pytest.fixture
def at_seven(cli, monkeypatch, old):
    """The interfaces at 07:00 on the 1st. Jobs with the schedule `old` have existed since 05:00."""
    Path("everbell.toml").write_text(job_values.SETTINGS)
    set_clock(monkeypatch, hour=5)
    with Interfaces(cli, ENTRANCES) as interfaces:
        create_everywhere(interfaces, job_with(old))
        six_us = set_clock(monkeypatch, hour=6)
        for project in ENTRANCES:
            job = interfaces.jobs(project)["j"]
            if job.next_slot_us == six_us:  # a node runs it, and the next slot is in a month
                claim = decision(job, next_us=six_us + 31 * DAY_US)
                interfaces.run(interfaces.services.store.decide("n1", [claim], six_us))
        set_clock(monkeypatch, hour=7)
        yield interfaces


def assert_others_reschedule_with_notes(interfaces, old, new, api_notes):
    """Change the schedule in the file, the command and the form. Return the form's preview."""
    assert apply_file(interfaces, job_with(new))
    assert_same_warnings(interfaces, "file", api_notes)

    assert edit_by_command(interfaces, Change("schedule", new), "http")
    assert_same_warnings(interfaces, "command", api_notes)

    open_form(interfaces, "form")
    preview = interfaces.press("Preview", when="cron", cron=new).text
    assert interfaces.jobs("form")["j"].definition.schedule == old, "a preview stores nothing"
    interfaces.press("Save")
    assert_same_warnings(interfaces, "form", api_notes)
    return preview


@pytest.mark.parametrize(
    ("old", "new", "warning"),
    [
        ("0 6 1 * *", "0 9 1 * *", "doesn't run on"),
        ("0 9 1 * *", "0 6 1 * *", "stays on"),
        ("0 9 * * *", "* 9-10 * * *", "every minute"),
    ],
)
def test_each_entrance_warns_of_the_same_schedule(at_seven, old, new, warning):
    [note] = patch(at_seven, "api", {"schedule": new}).json()["notes"]
    assert warning in note

    preview = assert_others_reschedule_with_notes(at_seven, old, new, [note])
    assert warning in preview


@pytest.mark.parametrize(("old", "new"), [("0 9 1 * *", "0 10 1 * *")])
def test_no_entrance_warns_of_a_harmless_schedule(at_seven, old, new):
    answer = patch(at_seven, "api", {"schedule": new}).json()
    assert answer.get("notes", []) == []

    preview = assert_others_reschedule_with_notes(at_seven, old, new, [])
    assert "After you save" not in preview


def test_each_entrance_names_a_dropped_exclusion(interfaces, cli):
    past, kept, dropped = "2001-12-24", "2999-12-23", "2999-12-24"
    job = smallest_job("http") | {"schedule": "0 9 1 * *"}
    create_everywhere(interfaces, job | {"exclude": [past, kept, dropped]})
    note = f"job `j` no longer has these exclusions: `{dropped}`"

    assert note in patch(interfaces, "api", {"exclude": [kept]}).text

    assert apply_file(interfaces, job | {"exclude": [kept]})
    assert_same_warnings(interfaces, "file", [note])

    replacing = ("--no-exclude", "--exclude", kept)
    assert cli("job", "edit", "j", "--project=command", "-q", *replacing) == EXIT_OK
    assert_same_warnings(interfaces, "command", [note])

    assert edit_by_form(interfaces, Change("exclude", [kept]), "http", is_valid=True)
    assert_same_warnings(interfaces, "form", [note])


# --- another kind of action -----------------------------------------------------------------------

KIND_OPTIONS = {
    "http": f"--http {job_values.URL}",
    "command": "-- true",
    "script": "--script date.sh",
    "container": "--container db -- true",
    "queue": "--queue mail",
    "external": "--external",
}
LOST_USER = "no longer runs as the user"
KINDS_WITH_USER = [kind for kind in JOB_KINDS if "user" in process_fields_of(kind)]
# Pairs of an old and a new kind.
KEEPING = [("command", "script"), ("script", "command")]
OTHER_PAIRS = [pair for pair in permutations(JOB_KINDS, 2) if pair not in KEEPING]
LOSING = [(old, new) for old, new in OTHER_PAIRS if old in KINDS_WITH_USER]
USUAL_LOSING = [("container", "command"), ("command", "http"), ("script", "container")]
WITHOUT_USER = [(old, new) for old, new in OTHER_PAIRS if old not in KINDS_WITH_USER]


def change_kind_everywhere(interfaces, old, new, *, kept_fields):
    """Give a job with process fields another kind. Return what each entrance has said.

    A file states the whole job, so it spells out the expected result, with the ``kept_fields``.
    """
    Path("date.sh").write_text(REQUIRED["script"]["text"])
    job = smallest_job(old)
    job["action"] |= process_fields_of(old)
    create_everywhere(interfaces, job | {"overlap": "queue"})
    action = smallest_job(new)["action"]

    said = {"api": patch(interfaces, "api", {"action": action}).text}

    kept_overlap = {} if new == "external" else {"overlap": "queue"}
    assert apply_file(interfaces, job | kept_overlap | {"action": action | kept_fields})
    said["file"] = interfaces.cli.err

    if new in KIND_OPTIONS:  # there is none for `python`
        leave = "--no-container" if (old, new) == ("container", "command") else ""
        words = shlex.split(f"job edit j --project command {leave} {KIND_OPTIONS[new]}")
        assert interfaces.cli(*words) == EXIT_OK
        said["command"] = interfaces.cli.err

    shown = open_form(interfaces, "api")
    open_form(interfaces, "form")
    typed = {name: shown[name] for name, field in FIELDS.items() if new in field.kinds}
    said["form"] = interfaces.press("Save", kind=new, **typed).text
    return said


@pytest.mark.parametrize(("old", "new"), KEEPING)
def test_commands_and_scripts_keep_their_process_fields(interfaces, old, new):
    said = change_kind_everywhere(interfaces, old, new, kept_fields=PROCESS_FIELDS)

    for entrance, text in said.items():
        assert stored(interfaces, entrance) == stored(interfaces, "file"), entrance
        assert LOST_USER not in text, entrance


@pytest.mark.parametrize(("old", "new"), deep_except(USUAL_LOSING, among=LOSING))
def test_any_other_kind_drops_the_process_fields_and_warns_of_the_user(interfaces, old, new):
    said = change_kind_everywhere(interfaces, old, new, kept_fields={})

    for entrance, text in said.items():
        assert stored(interfaces, entrance) == stored(interfaces, "file"), entrance
        assert LOST_USER in text, entrance


@pytest.mark.parametrize(("old", "new"), deep_except([("http", "external")], among=WITHOUT_USER))
def test_a_kind_without_a_user_changes_without_that_warning(interfaces, old, new):
    said = change_kind_everywhere(interfaces, old, new, kept_fields={})

    for entrance, text in said.items():
        assert stored(interfaces, entrance) == stored(interfaces, "file"), entrance
        assert LOST_USER not in text, entrance


# --- a job's first retry policy -------------------------------------------------------------------


@pytest.fixture
def with_retry_max(cli, retry_max):
    """The interfaces of a server whose default number of retries is `retry_max`."""
    Path("everbell.toml").write_text(f"[execution]\nretry_max = {retry_max}\n")
    with Interfaces(cli, ENTRANCES) as interfaces:
        yield interfaces


@pytest.mark.parametrize(
    ("retry_max", "kind", "retries"),
    [
        pytest.param(2, "http", 2, id="the setting"),
        pytest.param(500, "http", 100, id="the most that a job may have"),
        pytest.param(0, "notify", 100, id="the default of alerts"),
    ],
)
def test_a_first_retry_keeps_the_number_that_applied(with_retry_max, cli, kind, retries):
    interfaces = with_retry_max
    create_everywhere(interfaces, smallest_job(kind))

    patch(interfaces, "api", {"retry": {"delay": "5m"}})
    assert cli("job", "edit", "j", "--project", "command", "--retry-delay", "5m") == EXIT_OK

    assert interfaces.jobs("api")["j"].definition.retry.max == retries
    assert stored(interfaces, "command") == stored(interfaces, "api")


@pytest.mark.parametrize("retry_max", [2, 500])
def test_emptying_the_retries_in_a_form_returns_to_that_number(with_retry_max):
    interfaces = with_retry_max
    create_everywhere(interfaces, smallest_job("http"))
    patch(interfaces, "api", {"retry": {"delay": "5m"}})
    open_form(interfaces, "form")
    interfaces.press("Save", delay="5m", retries="7")

    open_form(interfaces, "form")
    interfaces.press("Save", retries="")

    assert stored(interfaces, "form") == stored(interfaces, "api")


# --- a form changes what was edited ---------------------------------------------------------------


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("seed", range(EFFORT))
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.system
def test_a_form_changes_only_the_edited_field(interfaces, kind, seed):
    create_random_job(interfaces, "form", kind, random.Random(f"{kind} {seed}"), share=0.8)
    before = interfaces.jobs("form")["j"]

    # Saving an untouched form changes nothing.
    open_form(interfaces, "form")
    assert "Saved j" in interfaces.press("Save").text
    assert stored(interfaces, "form") == as_text(as_body(before))
    assert interfaces.jobs("form")["j"].version == before.version

    # A rename changes only the name, even after the form has come back with an error.
    open_form(interfaces, "form")
    assert interfaces.press("Save", name="").status == 422
    assert "Saved k" in interfaces.press("Save", name="k").text
    renamed = as_body(before) | {"name": "k"}
    assert stored(interfaces, "form", "k") == as_text(renamed)


LISTS = [field for field, values in VALUES.items() if isinstance(values[0], list)]
LISTS = [field for field in LISTS if field not in {"retry.on", "notify.on", "python.args"}]


def changes_of_lists(kind):
    """Return each value of a kind's lists and tables. `command` also gets those of all jobs."""
    fields = fields_of(kind) + (COMMON_FIELDS if kind == "command" else [])
    fields = [field for field in fields if field in LISTS or field.endswith((".env", ".headers"))]
    return [Change(field, value) for field in fields for value in VALUES[field]]


@pytest.mark.parametrize("kind", ["command", "script", "http", "notify"])
@pytest.mark.system
def test_an_edited_list_keeps_its_other_items(interfaces, kind):
    """An empty line at the end makes the form read the text again, as a new item would."""
    job_id = create(interfaces, "form", smallest_job(kind))

    for change in changes_of_lists(kind):
        assert interfaces.api("PUT", f"/jobs/{job_id}", change.applied_to(smallest_job(kind))).data
        before = stored(interfaces, "form")
        name = name_in_form(change, kind)
        [text] = open_form(interfaces, "form")[name]
        if change.field == "command.argv" and change.value[0] == "/bin/sh":
            continue  # a shell line is one item, and keeps every character

        saved = interfaces.press("Save", **{name: f"{text}\n"})

        assert saved.status == 200, change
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


def import_by_command(interfaces, exported):
    Path("jobs.json").write_text(exported)
    assert interfaces.cli("apply", "-f", "jobs.json") == EXIT_OK, interfaces.cli.err


def import_by_api(interfaces, exported):
    answer = interfaces.api("POST", "/apply", json.loads(exported))
    assert answer.status == 200, answer.text


@pytest.mark.parametrize("seed", range(EFFORT))
@pytest.mark.parametrize("import_jobs", [import_by_command, import_by_api])
@pytest.mark.system
def test_an_export_means_the_same_on_another_server(
    interfaces, cli, installation, tmp_path, monkeypatch, import_jobs, seed
):
    # Export a random job of each kind, and one that names its followers by id and by uuid.
    chance = random.Random(seed)
    for kind in KINDS:
        create_random_job(interfaces, "file", kind, chance, name=kind, share=0.3)
    report, mail = (interfaces.jobs("file")[name] for name in OTHER_JOBS)
    then = [{"job": str(report.id)}, {"job": mail.uuid, "on": "failure"}]
    create(interfaces, "file", smallest_job("http", "by-id") | {"then": then})
    assert cli("export", "--project", str(interfaces.ids["file"]), "--format", "json") == EXIT_OK
    exported = cli.out
    assert "like ids" not in cli.err

    # A server with other ids and another default zone gets the same jobs.
    monkeypatch.chdir(shutil.copytree(installation, tmp_path / "other"))
    Path("everbell.toml").write_text(job_values.SETTINGS + '[server]\ntimezone = "Asia/Tokyo"\n')
    with Interfaces(cli, ("file", "second")) as elsewhere:
        elsewhere.set_secrets("file", job_values.SECRETS)
        import_jobs(elsewhere, exported)
        assert meanings(elsewhere, "file") == meanings(interfaces, "file")

        # Unlike an export, a file without a version gets that server's default zone.
        without_version = {"project": "second", "jobs": [smallest_job("http")]}
        assert elsewhere.api("POST", "/apply", without_version).status == 200
        assert elsewhere.jobs("second")["j"].definition.timezone == "Asia/Tokyo"


def test_an_export_warns_of_names_that_look_like_ids(interfaces, cli):
    assert interfaces.api("POST", "/projects", {"name": "2024"}).status == 201
    create(interfaces, "2024", smallest_job("http") | {"then": [{"job": "999"}]})

    assert cli("export") == EXIT_OK

    assert "names of projects as ids first: 2024" in cli.err
    assert "another job may start: 999 after j" in cli.err


def test_a_change_may_name_only_its_own_project_by_its_id_as_text(interfaces):
    create(interfaces, "api", smallest_job("http"))
    own_id = interfaces.jobs("api")["j"].project_id

    assert patch(interfaces, "api", {"project": str(own_id)}).status == 200
    assert patch(interfaces, "api", {"project": str(own_id + 1)}).status == 422
