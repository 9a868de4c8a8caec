"""`job create`, `apply`, the API and the form give the same jobs, errors and warnings.

A new field of a job is tried with its example from ``support.callers.job_values``, if that is a
string or a number, and the option and the input are named like the field. Any other field needs a
case in ``GOOD``, or a reason in ``LACKING``.
"""

import json
import shlex
from pathlib import Path
from typing import NamedTuple, get_args

import msgspec
import pytest

from everbell.domain.run_input import RunInput, input_problems
from everbell.shapes.job import JobIn, as_body
from support.callers.interfaces import Interfaces, plain, warnings_in
from support.callers.job_values import optional_settings

pytestmark = pytest.mark.slow
TRUE = {"kind": "command", "argv": ["true"]}
URL = "https://example.com/hook"
KEY = "${secret.db-key}"


class Case(NamedTuple):
    """A job for the API and files, as options, and as fields of the form; None = it can't be."""

    body: dict
    options: str | None
    form: dict | None


def command(options, form, **body):
    """Return a case whose action is `true`."""
    words = None if options is None else f"{options} -- true"
    return Case({"action": TRUE} | body, words, None if form is None else {"argv": "true"} | form)


def process(kind, own, options, form):
    """Return a case with everything that commands and scripts share."""
    action = {"kind": kind, "cwd": "/usr", "user": "nobody", "umask": "027", "env": {"A": "b c"}}
    action |= {"keep_background": True}
    options = f"--cwd /usr --user nobody --umask 027 --env 'A=b c' --keep-background {options}"
    form |= {"kind": kind, "cwd": "/usr", "user": "nobody", "umask": "027", "env": "A=b c"}
    return Case({"action": action | own}, options, form | {"background": "keep"})


def action(options, form, **fields):
    return Case({"action": fields}, options, form and form | {"kind": fields["kind"]})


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
    "script": process("script", {"text": "date\n"}, "--script date.sh", {"text": "date\r\n"}),
    "interpreter": action(
        "--script date.sh --interpreter bash",
        None,
        kind="script",
        text="date\n",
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
    "backoff": command(
        "--retries 5 --retry-multiplier 1.5 --retry-cap 2m",
        {"retries": "5", "multiplier": "1.5", "cap": "2m"},
        retry={"max": 5, "multiplier": 1.5, "cap": 120},
    ),
    "external": action("--external --grace 5m", {"grace": "5m"}, kind="external", grace=300),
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
SECRET = "echo ${secret.db-key}"
WARNED = {
    "is never retried": command(
        "--retries 1 --delivery at-most-once",
        {"retries": "1", "delivery": "at_most_once"},
        retry={"max": 1},
        delivery="at_most_once",
    ),
    "fails with exit code 0": command(
        "--ok-code 1",
        {"codes": "1"},
        expect={"codes": [1], "min_duration": None, "text": None, "no_text": None},
    ),
    "not read as a pattern": command(
        "--fail-on-text ERROR|FATAL",
        {"no_text": "ERROR|FATAL"},
        expect={"codes": None, "min_duration": None, "text": None, "no_text": ["ERROR|FATAL"]},
    ),
    "should run after": command(
        "--then laod:failure:5m",
        {"then": "laod on failure after 5m"},
        then=[{"job": "laod", "on": "failure", "delay": 300}],
    ),
    "needs, doesn't exist": command(
        "--schedule @daily --needs stock --needs-wait 1h",
        {"when": "cron", "cron": "@daily", "needs": "stock", "needs_wait": "1h"},
        schedule="@daily",
        needs={"jobs": ["stock"], "wait": 3600},
    ),
    "no running node has": command("--run-on host=w9", {"run_on": "host=w9"}, run_on="host=w9"),
    "containers=yes; set containers.socket": action(
        "--service shop/db --cwd /none --user pg --env A=b -- ./dump -a",
        {"service": "shop/db", "cwd": "/none", "user": "pg", "env": "A=b", "argv": "./dump -a"},
        kind="container",
        service="shop/db",
        cwd="/none",
        user="pg",
        env={"A": "b"},
        argv=["./dump", "-a"],
    ),
    "set containers.socket on one": action(
        "--container batch", {"container": "batch"}, kind="container", container="batch"
    ),
    "runs with sh": action(
        "--script perl.pl", {"text": "#!/usr/bin/perl\r\n"}, kind="script", text="#!/usr/bin/perl\n"
    ),
    'db_key=${secret.db-key} (env), and write "$db_key"': action(
        f"-- env A=b sh -c '{SECRET}'",
        {"argv": f"env A=b sh -c '{SECRET}'"},
        kind="command",
        argv=["env", "A=b", "sh", "-c", SECRET],
    ),
    "the check of job j has ${secret.db-key}": command(
        f"--check \"sh -c '{SECRET}'\"",
        {"check": f"sh -c '{SECRET}'"},
        check={"kind": "command", "argv": ["sh", "-c", SECRET]},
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
    "start as a user": action(
        "--container a --user b",
        {"container": "a", "user": "b"},
        kind="container",
        container="a",
        user="b",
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
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        return [kind]
    return [it for one in get_args(kind) for it in structs(one)]


def fields_of(kind, prefix=""):
    """Yield the dotted names of a job's fields; those of an action begin with its kind."""
    for field in msgspec.structs.fields(kind):
        name, inner = prefix + field.encode_name, structs(field.type)
        is_one_value = name in {"check", "http.tls"}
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


@pytest.mark.parametrize(("interface", "way"), [("job create", "options"), ("form", "form")])
def test_each_field_is_tried_or_listed_with_a_reason(interface, way):
    tried = {"name", "project"}  # every case has them
    for case in CASES.values():
        tried |= set(values_of(case.body)) if getattr(case, way) is not None else set()
    listed = {it for where, names in LACKING.values() if interface in where for it in names.split()}
    left = {
        it.partition(".")[0] if it.partition(".")[0] in listed else it for it in fields_of(JobIn)
    }
    assert left - tried == listed


@pytest.fixture
def interfaces(cli):
    Path("date.sh").write_text("date\n")
    Path("perl.pl").write_text("#!/usr/bin/perl\n")
    Path("everbell.toml").write_text('[queues]\ndrivers = ["mail"]\n')
    with Interfaces(cli, ("api", "file", "command", "form")) as it:
        for project in it.projects:
            assert it.api("PUT", f"/secrets/db-key?project={project}", {"value": "x"}).status < 300
        yield it


def give(interfaces, case):
    """Give a job to each interface, in a project of its own. Return what they said."""
    body, cli = case.body | {"name": "j"}, interfaces.cli
    said = {"api": interfaces.api("POST", "/jobs", body | {"project": "api"}).json()}
    Path("jobs.json").write_text(json.dumps({"jobs": [body]}))
    words = {
        "plan": ["apply", "-f", "jobs.json", "--plan", "--project", "file", "--json"],
        "file": ["apply", "-f", "jobs.json", "--project", "file", "--json"],
        "file again": ["apply", "-f", "jobs.json", "--project", "file", "--json"],
    }
    if case.options is not None:
        words["command"] = ["job", "create", "j", "--project", "command", "--json"]
        words["command"] += shlex.split(case.options)
    for way, arguments in words.items():
        is_refused = cli(*arguments) == 2
        said[way] = {"text": cli.err} if is_refused else json.loads(cli.out)
    if case.form is None:
        return said, None
    interfaces.open("jobs/new")
    typed = {"name": "j", "project": "form", "when": "none", "kind": "command"} | case.form
    return said, interfaces.press("Create job", **typed)


@pytest.mark.parametrize("name", CASES)
@pytest.mark.system
def test_jobs_and_warnings_are_the_same(interfaces, name):
    case = CASES[name]
    interfaces.start_node()
    said, page = give(interfaces, case)
    notes = said["api"].get("notes", [])
    assert [name in plain(it) for it in notes] == ([True] if name in WARNED else []), said["api"]
    assert {way: it.get("notes", []) for way, it in said.items()} == dict.fromkeys(said, notes)
    stored = {
        way: as_body(interfaces.jobs(way)["j"])
        for way in interfaces.projects
        if interfaces.jobs(way)
    }
    assert len(stored) == 2 + (case.options is not None) + (case.form is not None), page.text
    assert stored == dict.fromkeys(stored, stored["api"])
    wanted, found = values_of(case.body), values_of(stored["api"])
    assert {key: found[key] for key in wanted if key != "check"}.items() <= wanted.items()
    if case.options is not None:
        again = [word for word in shlex.split(case.options) if word != "--disabled"]
        assert interfaces.cli("job", "edit", "j", "--project", "command", *again) == 0
        assert as_body(interfaces.jobs("command")["j"]) == stored["api"]
    if page is not None:
        assert warnings_in(page) == list(map(plain, notes))
        assert interfaces.cli("job", "edit", "j", "--project", "form", "--tag", "t", "--json") == 0
        assert json.loads(interfaces.cli.out).get("notes", []) == notes


@pytest.mark.parametrize("name", BAD)
@pytest.mark.system
def test_errors_are_the_same(interfaces, name):
    said, page = give(interfaces, BAD[name])
    [problem] = said.pop("api")["errors"]
    texts = {way: answer["text"] for way, answer in said.items()} | {"form": page.text}
    for way, text in texts.items():
        project = way if way in {"command", "form"} else "file"
        # The command line shows a position with a caret.
        assert plain(problem["message"].partition(" (at position")[0]) in plain(text)
        hint = problem["hint"].replace("--project api", f"--project {project}")
        assert plain(hint) in plain(text)
    assert page.status == 422
    assert len(page.invalid) == 1
    assert not any(map(interfaces.jobs, interfaces.projects))


def test_an_edit_moves_no_command_into_or_out_of_a_container_by_accident(interfaces):
    def edited(words):
        assert interfaces.cli("job", "edit", "j", "--project", "api", *words.split()) == 0, (
            interfaces.cli.err
        )
        job = as_body(interfaces.jobs("api")["j"])
        action = job["action"]
        return action.get("container"), action.get("service"), *action["argv"], job["run_on"]

    assert interfaces.cli("job", "create", "j", "--project", "api", "--", "true") == 0
    assert edited("--container a") == ("a", "", "true", "containers=yes")
    assert edited("-- ./other") == ("a", "", "./other", "containers=yes")
    assert edited("--service s/db") == ("", "s/db", "./other", "containers=yes")
    assert edited("--no-container -- true") == (None, None, "true", "")
    assert interfaces.cli("job", "create", "start", "--project", "api", "--container", "a") == 0
    [problem] = input_problems(interfaces.jobs("api")["start"].definition, RunInput(args=("rm",)))
    assert problem.pointer == "/args"
