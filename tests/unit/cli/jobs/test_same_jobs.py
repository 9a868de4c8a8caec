"""`job create`, `apply`, the API and the form give the same jobs, errors and warnings.

Each interface creates the job `j` in its own project: `command`, `file`, `api` or `form`. The API
is the reference for the others.

A new field of a job is tried with its example from ``support.callers.job_values``, if that is a
string or a number, and the option and the input are named like the field. Any other field needs a
case in ``GOOD``, or a reason in ``LACKING``.
"""

import json
import re
import shlex
from pathlib import Path
from typing import NamedTuple, get_args

import msgspec
import pytest

from everbell.cli.messages import EXIT_OK, EXIT_USAGE
from everbell.domain.jobs.actions import ContainerAction
from everbell.domain.run_input import RunInput, input_problems
from everbell.shapes.job import as_body
from everbell.shapes.job_forms import JobIn
from support.callers.interfaces import Interfaces, plain, warnings_in
from support.callers.job_values import optional_settings

pytestmark = pytest.mark.slow
TRUE = {"kind": "command", "argv": ["true"]}
URL = "https://example.com/hook"
KEY = "${secret.db-key}"


class Case(NamedTuple):
    """One job, as each interface takes it. None = that interface can't express the job."""

    body: dict  # for the API and files
    options: str | None  # for `job create`
    form: dict | None  # what is typed into the form
    warnings: tuple[str, ...] = ()  # a part of each expected warning


def command(options, form, *, warnings=(), **body):
    """Return a case whose action is `true`. The other keywords are fields of the job."""
    words = None if options is None else f"{options} -- true"
    typed = None if form is None else {"argv": "true"} | form
    return Case({"action": TRUE} | body, words, typed, tuple(warnings))


def process(kind, own, options, form):
    """Return a case with everything that commands and scripts share."""
    action = {"kind": kind, "cwd": "/usr", "user": "nobody", "umask": "027", "env": {"A": "b c"}}
    action |= {"keep_background": True}
    options = f"--cwd /usr --user nobody --umask 027 --env 'A=b c' --keep-background {options}"
    form |= {"kind": kind, "cwd": "/usr", "user": "nobody", "umask": "027", "env": "A=b c"}
    return Case({"action": action | own}, options, form | {"background": "keep"})


def action(options, form, *, warnings=(), **fields):
    """Return a case that only has an action. The other keywords are fields of the action."""
    typed = None if form is None else form | {"kind": fields["kind"]}
    return Case({"action": fields}, options, typed, tuple(warnings))


GOOD = {
    "a comment": action(
        None, {"argv": "echo a # b"}, kind="command", argv=["/bin/sh", "-c", "echo a # b"]
    ),
    "a quoted #": action(None, {"argv": "echo ' #b'"}, kind="command", argv=["echo", " #b"]),
    "leftovers": command(
        "--leftovers stop-group", {"leftovers": "stop_group"}, leftovers="stop_group"
    ),
    "expect": command(
        "--ok-code 0 --ok-code 24 --min-duration 2m --expect-text 'é, b' --expect-text c"
        " --fail-on-text ' 0 rows'",
        {"codes": "0, 24", "min_duration": "2m", "expect_text": "é, b\r\nc\r\n"}
        | {"no_text": " 0 rows"},
        expect={"codes": [0, 24], "min_duration": 120, "text": ["é, b", "c"]}
        | {"no_text": [" 0 rows"]},
    ),
    "command": process(
        "command", {"argv": ["echo", "a b"]}, "-- echo 'a b'", {"argv": "echo 'a b'"}
    ),
    "script": process(
        "script",
        {"text": "#!/bin/sh\ndate\n"},
        "--script date.sh",
        {"text": "#!/bin/sh\r\ndate\r\n"},
    ),
    "interpreter": action(
        "--script date.sh --interpreter bash",
        None,
        kind="script",
        text="#!/bin/sh\ndate\n",
        interpreter="bash",
    ),
    "http": action(
        f"--http {URL} --method put --header 'X-A: b' --body '{{}}'",
        {"url": URL, "method": "PUT", "headers": "X-A: b", "body": "{}"},
        kind="http",
        url=URL,
        method="PUT",
        headers={"X-A": "b"},
        body="{}",
    ),
    "batch": action(f"--http {URL} --batch", None, kind="http", url=URL, batch=True),
    "template and tls": action(
        f"--http {URL} --template --tls-ca {KEY} --tls-client {KEY}",
        {"url": URL, "template": "yes", "tls_ca": KEY, "tls_client": KEY},
        kind="http",
        url=URL,
        template=True,
        tls={"ca": KEY, "client": KEY},
    ),
    "oauth": action(
        f"--http {URL} --oauth-token-url {URL} --oauth-client-id cron --oauth-client-secret {KEY}"
        " --oauth-scope read --oauth-audience billing --oauth-resource urn:billing",
        {"url": URL, "oauth_token_url": URL, "oauth_client_id": "cron", "oauth_client_secret": KEY}
        | {"oauth_scope": "read", "oauth_audience": "billing", "oauth_resource": "urn:billing"},
        kind="http",
        url=URL,
        oauth={"token_url": URL, "client_id": "cron", "client_secret": KEY}
        | {"scope": "read", "audience": "billing", "resource": "urn:billing"},
    ),
    "backoff": command(
        "--retries 5 --retry-multiplier 1.5 --retry-cap 2m",
        {"retries": "5", "multiplier": "1.5", "cap": "2m"},
        retry={"max": 5, "multiplier": 1.5, "cap": 120},
    ),
    "external": Case(
        {"action": {"kind": "external", "grace": 300}, "schedule": "0 2 * * 1"},
        "--external --grace 5m --cron '0 2 * * 1'",
        {"kind": "external", "grace": "5m", "when": "cron", "cron": "0 2 * * 1"},
        (),
    ),
    "queue": action("--queue mail", {"driver": "mail"}, kind="queue", driver="mail"),
    "schedule": command(
        "--cron '0 2 * * 1' --tz Europe/Berlin --exclude sat --dst-gap skip --dst-overlap both",
        {"when": "cron", "cron": "0 2 * * 1", "timezone": "Europe/Berlin", "exclude": "sat"}
        | {"gap": "skip", "twice": "both"},
        schedule="0 2 * * 1",
        timezone="Europe/Berlin",
        exclude=["sat"],
        dst={"gap": "skip", "overlap": "both"},
    ),
    "working days": command(
        "--cron '0 9 25 * *' --exclude=--12-25 --on-day-off previous",
        {"when": "cron", "cron": "0 9 25 * *", "exclude": "--12-25", "on_day_off": "previous"},
        schedule="0 9 25 * *",
        exclude=["--12-25"],
        on_day_off="previous",
    ),
    "bounds": command(
        "--every 1h --override @daily --start-at 2100-01-01T00:00Z --end-at 2101-01-01T00:00Z"
        " --anchor-at 2099-01-01T00:00Z --jitter 1m --once --week-start sunday",
        None,
        schedule="@every 1h",
        override="@daily",
        jitter=60,
        repeat=False,
        start_at="2100-01-01T00:00:00Z",
        end_at="2101-01-01T00:00:00Z",
        anchor_at="2099-01-01T00:00:00Z",
        week_start="sunday",
    ),
    "policies": command(
        "--overlap queue --misfire all --misfire-window 1h --retries 2 --retry-delay 5s"
        " --timeout 1m --park-after 3",
        {"overlap": "queue", "misfire": "all", "window": "1h", "retries": "2", "delay": "5s"}
        | {"timeout": "1m", "park_after": "3"},
        overlap="queue",
        misfire={"policy": "all", "window": 3600},
        timeout=60,
        retry={"max": 2, "delay": 5},
        on_failure={"park_after": 3},
    ),
    "labels": command(
        "--tag a --tag b --limit db --data '{\"a\": 1}' --check 'test -d /'",
        {"tags": "a, b", "limits": "db", "data": '{"a": 1}'} | {"check": "test -d /"},
        tags=["a", "b"],
        limits=["db"],
        data={"a": 1},
        check={"kind": "command", "argv": ["test", "-d", "/"]},
    ),
    "switches": command(
        "--disabled --start-url --overlap allow --max-running 2",
        None,
        enabled=False,
        start_by_url=True,
        overlap="allow",
        max_running=2,
    ),
}
WARNED = {
    "retries at most once": command(
        "--retries 1 --delivery at-most-once",
        {"retries": "1", "delivery": "at_most_once"},
        retry={"max": 1},
        delivery="at_most_once",
        warnings=["is never retried"],
    ),
    "good codes without 0": command(
        "--ok-code 1",
        {"codes": "1"},
        expect={"codes": [1], "min_duration": None, "text": None, "no_text": None},
        warnings=["fails with exit code 0"],
    ),
    "a text like a pattern": command(
        "--fail-on-text ERROR|FATAL",
        {"no_text": "ERROR|FATAL"},
        expect={"codes": None, "min_duration": None, "text": None, "no_text": ["ERROR|FATAL"]},
        warnings=["not read as a pattern"],
    ),
    "an unknown follower": command(
        "--then laod:failure:5m",
        {"then": "laod on failure after 5m"},
        then=[{"job": "laod", "on": "failure", "delay": 300}],
        warnings=["should run after"],
    ),
    "an unknown needed job": command(
        "--schedule @daily --needs stock --needs-wait 1h",
        {"when": "cron", "cron": "@daily", "needs": "stock", "needs_wait": "1h"},
        schedule="@daily",
        needs={"jobs": ["stock"], "wait": 3600},
        warnings=["needs, doesn't exist"],
    ),
    "an unknown machine": command(
        "--run-on host=w9",
        {"run_on": "host=w9"},
        run_on="host=w9",
        warnings=["no running node has"],
    ),
    "a service without a socket": action(
        "--service shop/db --cwd /none --user pg --env A=b -- ./dump -a",
        {"service": "shop/db", "cwd": "/none", "user": "pg", "env": "A=b", "argv": "./dump -a"},
        kind="container",
        service="shop/db",
        cwd="/none",
        user="pg",
        env={"A": "b"},
        argv=["./dump", "-a"],
        warnings=["containers=yes; set containers.socket"],
    ),
    "a container without a socket": action(
        "--container batch",
        {"container": "batch"},
        kind="container",
        container="batch",
        warnings=["set containers.socket on one"],
    ),
    "a restart without a socket": action(
        "--service shop/web --restart",
        {"service": "shop/web", "restart": "yes"},
        kind="container",
        service="shop/web",
        restart=True,
        warnings=["set containers.socket on one"],
    ),
}
BAD = {
    "schedule": command(
        "--cron '61 * * * *'", {"when": "cron", "cron": "61 * * * *"}, schedule="61 * * * *"
    ),
    "zone": command("--tz Mars", {"timezone": "Mars"}, timezone="Mars"),
    "text": command(
        "--expect-text 'no ERROR' --fail-on-text ERROR",
        {"expect_text": "no ERROR", "no_text": "ERROR"},
        expect={"text": ["no ERROR"], "no_text": ["ERROR"]},
    ),
    "cycle": command("--then j", {"then": "j"}, then=[{"job": "j"}]),
    "label": command("--run-on 'a b'", {"run_on": "a b"}, run_on="a b"),
    "url": action("--http ftp://x", {"url": "ftp://x"}, kind="http", url="ftp://x"),
    "service": action("--service db", {"service": "db"}, kind="container", service="db"),
    "restart with a command": action(
        "--container a --restart -- true",
        {"container": "a", "restart": "yes", "argv": "true"},
        kind="container",
        container="a",
        restart=True,
        argv=["true"],
    ),
    "start as a user": action(
        "--container a --user b",
        {"container": "a", "user": "b"},
        kind="container",
        container="a",
        user="b",
    ),
    "interpreter": action(
        "--script perl.pl", {"text": "#!/usr/bin/perl\r\n"}, kind="script", text="#!/usr/bin/perl\n"
    ),
    "umask": action("--umask 9 -- true", {"argv": "true", "umask": "9"}, **TRUE, umask="9"),
    "secret": action(
        "-- echo '${secret.none}'",
        {"argv": "echo ${secret.none}"},
        kind="command",
        argv=["echo", "${secret.none}"],
    ),
}
BOTH = ("job create", "form")
LACKING = {
    "rare, so only in files and the API": (
        BOTH,
        (
            "http.success http.format script.args queue.data queue.max_length misfire.max_catch_up"
            " retry.jitter retry.on"
        ),
    ),
    "programs register functions, with their arguments": (BOTH, "python"),
    "alerts have their own command and form": (BOTH, "notify"),
    "raised by the options and buttons that replace a URL": (
        BOTH,
        "external.url_number start_url_number",
    ),
    "a file sets it for all of its jobs": (BOTH, "owner"),
    "set with a button of the job's page": (("form",), "enabled override start_by_url"),
    "rare, so left out to keep the form short": (
        ("form",),
        (
            "start_at end_at anchor_at repeat jitter week_start max_running script.interpreter"
            " http.batch"
        ),
    ),
}
"""Reasons, each with the interfaces that lack some fields. Files and the API have all."""


def structs(kind):
    """Return the structs in a type, such as the members of a union."""
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        return [kind]
    return [it for one in get_args(kind) for it in structs(one)]


def fields_of(kind, prefix=""):
    """Yield the dotted names of a job's fields; those of an action begin with its kind."""
    for field in msgspec.structs.fields(kind):
        name, inner = prefix + field.encode_name, structs(field.type)
        is_one_value = name in {"check", "http.tls", "http.oauth"}
        if is_one_value or not inner:
            yield name
        for one in () if is_one_value else inner:
            yield from fields_of(one, f"{one.__struct_config__.tag or name}.")


def values_of(body):
    """Return the values of a job by the names of ``fields_of``."""
    found, known = {}, set(fields_of(JobIn))
    for name, value in body.items():
        if name in known:
            found[name] = json.loads(json.dumps(value))
        elif value:
            inner = value if isinstance(value, dict) else value[0]
            prefix = inner.get("kind", name)
            found |= {f"{prefix}.{key}": json.loads(json.dumps(inner[key])) for key in inner}
    return found


def cases_from_examples():
    """Return a case for each simple field that the tables above don't mention."""
    mentioned = {field for case in (GOOD | WARNED).values() for field in case.body}
    mentioned |= {field for _, fields in LACKING.values() for field in fields.split()}
    cases = {}
    for field, value in optional_settings().items():
        if field not in mentioned and type(value) in {str, int, float}:
            option = shlex.join([f"--{field.replace('_', '-')}", str(value)])
            cases[field] = command(option, {field: str(value)}, **{field: value})
    return cases


CASES = GOOD | WARNED | cases_from_examples()
BODIES_TRIED_BY = {
    "job create": [case.body for case in CASES.values() if case.options is not None],
    "form": [case.body for case in CASES.values() if case.form is not None],
}


def listed_fields(interface):
    """Return the fields that LACKING lists for an interface."""
    lists = [names for lacking_in, names in LACKING.values() if interface in lacking_in]
    return set(" ".join(lists).split())


def untried_fields(interface):
    """Return the fields that no case gives to an interface. A listed kind counts as one field."""
    listed = listed_fields(interface)
    fields = set()
    for field in fields_of(JobIn):
        kind, _, _ = field.partition(".")
        fields.add(kind if kind in listed else field)
    tried = {field for body in BODIES_TRIED_BY[interface] for field in values_of(body)}
    return fields - tried - {"name", "project"}  # every case gets these two


@pytest.mark.parametrize("interface", BOTH)
def test_each_field_is_tried_or_listed_with_a_reason(interface):
    untried = untried_fields(interface)
    listed = listed_fields(interface)

    assert untried - listed == set(), "add a case to GOOD, or a reason to LACKING"
    assert listed - untried == set(), "remove these from LACKING"


@pytest.fixture
def interfaces(cli):
    Path("date.sh").write_text("#!/bin/sh\ndate\n")
    Path("perl.pl").write_text("#!/usr/bin/perl\n")
    Path("everbell.toml").write_text('[queues]\ndrivers = ["mail"]\n')
    with Interfaces(cli, ("api", "file", "command", "form")) as it:
        for project in it.projects:
            it.set_secrets(project, ["db-key"])
        yield it


FILE_STEPS = {"plan": ["--plan"], "apply": [], "apply again": []}


def create_by_api(interfaces, case):
    return interfaces.api("POST", "/jobs", case.body | {"name": "j", "project": "api"}).json()


def apply_file(cli, case, options):
    Path("jobs.json").write_text(json.dumps({"jobs": [case.body | {"name": "j"}]}))
    return cli("apply", "-f", "jobs.json", *options, "--project", "file", "--json")


def create_by_command(cli, case):
    return cli("job", "create", "j", "--project", "command", "--json", *shlex.split(case.options))


def create_by_form(interfaces, case):
    interfaces.open("jobs/new")
    typed = {"name": "j", "project": "form", "when": "none", "kind": "command"} | case.form
    return interfaces.press("Create job", **typed)


def stored(interfaces, project):
    return as_body(interfaces.jobs(project)["j"])


def printed_notes(cli):
    return json.loads(cli.out).get("notes", [])


def assert_job_has_values(job, body):
    stored_values, given_values = values_of(job), values_of(body)
    for field in given_values.keys() - {"check"}:  # a stored check also has its defaults
        assert stored_values[field] == given_values[field], field


@pytest.mark.parametrize("case", CASES.values(), ids=list(CASES))
@pytest.mark.system
def test_jobs_and_warnings_are_the_same(interfaces, cli, case):
    interfaces.start_node()

    # The API stores the given values, and returns the expected warnings as its notes.
    answer = create_by_api(interfaces, case)
    api_notes = answer.get("notes", [])
    assert len(api_notes) == len(case.warnings), answer
    for warning, note in zip(case.warnings, api_notes, strict=True):
        assert warning in plain(note)
    api_job = stored(interfaces, "api")
    assert_job_has_values(api_job, case.body)

    # A file gives the same notes at each step, and the same job.
    for step, options in FILE_STEPS.items():
        assert apply_file(cli, case, options) != EXIT_USAGE, cli.err
        assert printed_notes(cli) == api_notes, step
    assert stored(interfaces, "file") == api_job

    if case.options is not None:
        # So does `job create`.
        assert create_by_command(cli, case) == EXIT_OK, cli.err
        assert printed_notes(cli) == api_notes
        assert stored(interfaces, "command") == api_job

        # `job edit` with the same options changes nothing.
        options = [word for word in shlex.split(case.options) if word != "--disabled"]
        assert cli("job", "edit", "j", "--project", "command", *options) == EXIT_OK
        assert stored(interfaces, "command") == api_job

    if case.form is not None:
        # The form gives the same job, and shows the notes as warnings.
        page = create_by_form(interfaces, case)
        assert "j" in interfaces.jobs("form"), page.text
        assert stored(interfaces, "form") == api_job
        without_options = [re.sub(r" \(--[^)]*\)", "", plain(note)) for note in api_notes]
        assert warnings_in(page) == without_options

        # An unrelated edit of that job repeats the notes.
        assert cli("job", "edit", "j", "--project", "form", "--tag", "t", "--json") == EXIT_OK
        assert printed_notes(cli) == api_notes


def assert_shows_problem(text, problem, *, project):
    """Assert that a text has the message and the hint of the API's problem."""
    # The command line shows a position with a caret.
    message, _, _ = problem["message"].partition(" (at position")
    hint = problem["hint"].replace("--project api", f"--project {project}")
    if project == "form":  # a page has a link in place of a command
        hint = hint.partition(": everbell ")[0]
    assert plain(message) in plain(text)
    assert plain(hint) in plain(text)


@pytest.mark.parametrize("case", BAD.values(), ids=list(BAD))
@pytest.mark.system
def test_errors_are_the_same(interfaces, cli, case):
    [problem] = create_by_api(interfaces, case)["errors"]

    for step, options in FILE_STEPS.items():
        assert apply_file(cli, case, options) == EXIT_USAGE, step
        assert_shows_problem(cli.err, problem, project="file")

    assert create_by_command(cli, case) == EXIT_USAGE
    assert_shows_problem(cli.err, problem, project="command")

    page = create_by_form(interfaces, case)
    assert_shows_problem(page.text, problem, project="form")
    assert page.status == 422
    assert len(page.invalid) == 1

    for project in interfaces.projects:
        assert interfaces.jobs(project) == {}, project


RESTART_OF_A = ContainerAction(container="a", restart=True)


class Target(NamedTuple):
    """What a job runs, and where. The defaults are those of a job in a container."""

    argv: list[str]
    container: str | None = ""
    service: str | None = ""
    run_on: str = "containers=yes"


def test_an_edit_moves_no_command_into_or_out_of_a_container_by_accident(interfaces, cli):
    def after_edit(words):
        assert cli("job", "edit", "j", "--project", "api", *words.split()) == EXIT_OK, cli.err
        job = stored(interfaces, "api")
        new = job["action"]
        return Target(list(new["argv"]), new.get("container"), new.get("service"), job["run_on"])

    assert cli("job", "create", "j", "--project", "api", "--", "true") == EXIT_OK
    on_the_host = Target(["true"], container=None, service=None, run_on="")

    assert after_edit("--container a") == Target(["true"], container="a")
    assert after_edit("-- ./other") == Target(["./other"], container="a")
    assert after_edit("--service s/db") == Target(["./other"], service="s/db")
    assert after_edit("--no-container -- true") == on_the_host


@pytest.mark.parametrize(
    ("before", "edit", "after"),
    [
        ("--container a --user pg --env A=b -- true", "--restart", RESTART_OF_A),
        ("-- true", "--container a --restart", RESTART_OF_A),
        ("--container b --restart", "--container a", RESTART_OF_A),
        ("--container a --restart", "-- true", ContainerAction(container="a", argv=("true",))),
        ("--container a --restart", "--no-restart", ContainerAction(container="a")),
    ],
)
def test_an_edit_changes_between_a_command_and_a_restart(interfaces, cli, before, edit, after):
    assert cli("job", "create", "j", "--project", "api", *before.split()) == EXIT_OK, cli.err

    assert cli("job", "edit", "j", "--project", "api", *edit.split()) == EXIT_OK, cli.err

    assert interfaces.jobs("api")["j"].definition.action == after


def test_a_run_can_give_no_arguments_to_a_job_that_only_starts_a_container(interfaces, cli):
    assert cli("job", "create", "start", "--project", "api", "--container", "a") == EXIT_OK
    definition = interfaces.jobs("api")["start"].definition

    [problem] = input_problems(definition, RunInput(args=("rm",)))

    assert problem.pointer == "/args"
