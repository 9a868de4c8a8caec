"""A pasted crontab gives the jobs, errors and warnings of `import crontab -`. So does the API.

The differences: the page leaves out lines that can't be read or that other jobs run already, and
says so before it stores anything. It has no account of its own, and no options for policies.
The API only returns new jobs, and changes none.
"""

import io
import os
import pwd
import re
import shlex
from pathlib import Path

import pytest

from everbell.shapes.job import as_body
from everbell.usecases.context import LOCAL, Actor
from everbell.usecases.importing import crontabs
from support.callers.interfaces import Interfaces, plain, warnings_in
from support.callers.visitor import Visitor

pytestmark = pytest.mark.slow
ME = pwd.getpwuid(os.getuid())
AS_THE_PAGE = "--misfire skip"
"""The page asks about missed runs, and this is the answer that it suggests."""
MESSY = """\
MAILTO=ops@example.com
# Save the database
30 2 * * * date > dump.sql
RANDOM_DELAY=5
CRON_TZ=Asia/Tokyo
@reboot /bin/warm "a b"
MAILTO=
*/5 * * * * cat%one%two
0 6 * * * echo "$(date +%F)"
"""
CASES = {
    "messy": ([MESSY], "", {}),
    "user": (["@daily date\n"], "--user daemon", {"user": "daemon"}),
    "system": ([f"@daily daemon date\n@daily {ME.pw_name} id\n"], "--system", {"system": "yes"}),
    "zone": (["0 9 * * * date\n"], "--tz Asia/Tokyo", {"timezone": "Asia/Tokyo"}),
    "directory": (["@daily date\n"], "--cwd /usr", {"cwd": "/usr"}),
    "machine": (
        ["@daily date\n"],
        "--run-on host=web2 --user app",
        {"run_on": "host=web2", "user": "app"},
    ),
    "again": (
        [
            "@daily date\n@daily dbdump -a\n@daily id\n",
            "@hourly date\n@daily dbdump -a\n@reboot up\n",
        ],
        "",
        {},
    ),
}


@pytest.fixture
def settings():
    return ""


@pytest.fixture
def interfaces(cli, monkeypatch, settings):
    Path("everbell.toml").write_text(settings)
    monkeypatch.setenv("TZ", "America/Lima")
    with Interfaces(cli, ("command", "page", "api")) as it:
        it.person.cookies["everbell_zone"] = "America/New_York"
        yield it


@pytest.fixture
def imported(interfaces, monkeypatch):
    def run(text, options="", project="command"):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
        words = ("import", "crontab", "-", "--project", project, "-o", "table")
        return interfaces.cli(*words, *shlex.split(options))

    return run


def shown(interfaces, text, **typed):
    interfaces.open("jobs/crontab")
    return interfaces.press(
        "Show the jobs", text=text.replace("\n", "\r\n"), project="page", **typed
    )


def pasted(interfaces, text, **typed):
    """Store a crontab; return the page that showed its jobs."""
    page = shown(interfaces, text, **typed)
    buttons = [it for form in page.forms for it in form["buttons"]]
    [button] = [it for it in buttons if it.startswith(("Create", "Change"))]
    assert interfaces.press(button, project="page").url.startswith("/ui/jobs?")
    return page


def stored(interfaces, project):
    return {name: as_body(job) for name, job in interfaces.jobs(project).items()}


@pytest.mark.parametrize(
    ("name", "has_mail", "is_alone"),
    [*((it, True, True) for it in CASES), ("messy", False, False)],
)
@pytest.mark.system
def test_jobs_and_warnings_are_the_same(interfaces, imported, name, has_mail, is_alone):
    texts, options, typed = CASES[name]
    interfaces.start_node(is_alone=is_alone)
    if has_mail:
        Path("sendmail").touch(0o755)
    for text in texts:
        assert imported(text, f"{options} {AS_THE_PAGE}") == 0, interfaces.cli.err
        page = pasted(interfaces, text, **typed)
        assert stored(interfaces, "page") == stored(interfaces, "command")
        # The command adds advice about its options, and prints warnings of jobs as notes.
        said = re.findall(
            r"(?m)^(?:warning: (?:stdin:\d+: )?|note: (?=job `))(.*?)(?:; --.*)?$",
            interfaces.cli.err,
        )
        warned = [re.sub(r"^line \d+: ", "", it) for it in warnings_in(page)]
        assert len(warned) == len(said)
        assert all(any(it.startswith(plain(one)) for it in warned) for one in said)
    assert has_mail or (
        "warning: MAILTO has no effect for ops@example.com: can't send mail to ops@example.com: no"
        " mail server\n  hint: set notifications.smtp.host" in interfaces.cli.err
    )


def previewed(interfaces, text, **fields):
    body = {"text": text, "timezone": "America/Lima", "project": "api", **fields}
    return interfaces.api("POST", "/crontabs/preview", body).data


def test_the_api_names_a_pipe(interfaces):
    remarks = previewed(interfaces, "@daily date | gzip")["remarks"]
    assert any("has a pipe" in remark["message"] for remark in remarks)


@pytest.mark.parametrize(
    ("name", "has_mail", "is_alone"),
    [("messy", True, True), ("messy", False, False), ("system", True, True), ("zone", True, True)],
)
def test_the_api_returns_the_same_jobs_and_warnings(interfaces, imported, name, has_mail, is_alone):
    [text], options, typed = CASES[name]
    interfaces.start_node(is_alone=is_alone)
    if has_mail:
        Path("sendmail").touch(0o755)
    assert imported(text, options) == 0, interfaces.cli.err
    fields = {key: it == "yes" or it for key, it in typed.items()}
    found = previewed(interfaces, text, **fields)
    assert interfaces.api("POST", "/jobs", found["jobs"]).status == 201
    assert stored(interfaces, "api") == stored(interfaces, "command")
    said = re.findall(r"(?m)^warning: (?:stdin:\d+: )?(.*?)(?:; --.*)?$", interfaces.cli.err)
    warned = [it["message"] for it in found["remarks"] if it["level"] == "warning"]
    assert sorted(warned) == sorted(said)
    again = previewed(interfaces, text, **fields)
    lines = [it["name"] for it in found["jobs"] if it["action"]["kind"] == "command"]
    assert again["jobs"] == []
    assert again["existing"] == lines


def test_the_api_leaves_out_only_lines_that_run_here_already(interfaces, imported):
    assert imported("@daily date\n", "--run-on host=web2", project="api") == 0
    assert imported("@daily id\n@daily who\n", project="api") == 0
    found = previewed(interfaces, "@daily date\n@daily id\n@hourly who\n")
    assert found["existing"] == ["id"]
    assert interfaces.api("POST", "/jobs", found["jobs"]).status == 201
    assert len(stored(interfaces, "api")) == 5


def test_a_reader_learns_nothing_about_the_machine(interfaces, cron_root):
    (cron_root / "etc/pam.d").mkdir(parents=True)
    (cron_root / "etc/pam.d/cron").write_text("session required pam_env.so\n")
    (cron_root / "etc/environment").write_text("PROXY_PASSWORD=marlin\n")
    actions = [
        interfaces.run(crontabs.convert(interfaces.services, actor, "@daily date")).bodies[0][
            "action"
        ]
        for actor in (LOCAL, Actor(name="viewer", scopes=("read",)))
    ]
    seen = [(it["env"].get("PROXY_PASSWORD"), it.get("cwd")) for it in actions]
    assert seen == [("marlin", ME.pw_dir), (None, None)]


def test_a_paste_gets_the_home_directory_and_zone_of_the_machine_but_no_account(interfaces):
    pasted(interfaces, "@daily date\n")
    job = stored(interfaces, "page")["date"]
    assert job["action"]["cwd"] == ME.pw_dir
    assert job["action"]["user"] is None
    assert job["timezone"] == "America/Lima"


def test_a_line_that_cannot_be_read_has_the_same_error(interfaces, imported):
    text = "61 * * * * date\n@daily id\n"
    assert imported(text) == 2
    message = re.search(r"error: stdin:1: (.*)", interfaces.cli.err)[1]
    assert imported(text, f"--skip-bad {AS_THE_PAGE}") == 0
    assert "not imported: 1 line with an error" in interfaces.cli.err
    assert plain(f"Line 1 is left out: {message}") in plain(pasted(interfaces, text).text)
    assert stored(interfaces, "page") == stored(interfaces, "command")


def test_the_choice_about_missed_runs_applies_only_to_new_jobs(interfaces):
    pasted(interfaces, "0 3 * * * dump\n", misfire="latest")

    pasted(interfaces, "0 3 * * * dump\n0 4 * * * copy\n", misfire="skip")

    policies = {name: job["misfire"]["policy"] for name, job in stored(interfaces, "page").items()}
    assert policies == {"dump": "latest", "copy": "skip"}


def test_a_line_is_stored_once_for_each_machine(interfaces):
    for host in ("web1", "web2"):
        pasted(interfaces, "@daily backup\n", run_on=f"host={host}")
    assert "0 new jobs" in shown(interfaces, "@daily backup\n", run_on="host=web2").text
    assert [it["run_on"] for it in stored(interfaces, "page").values()] == [
        "host=web1",
        "host=web2",
    ]


def test_a_line_that_was_imported_from_a_file_is_not_doubled(interfaces):
    Path("tab").write_text("@daily date\n")
    assert interfaces.cli("import", "crontab", "tab", "--project", "page") == 0
    assert "exists already" in shown(interfaces, "@daily date\n").text
    assert "was imported from the same crontab" in shown(interfaces, "@hourly date\n").text
    pasted(interfaces, "@hourly date\n", take_over="yes")
    assert [it["schedule"] for it in stored(interfaces, "page").values()] == ["@hourly"]


@pytest.mark.parametrize(
    ("text", "typed"), [("@daily id", {"user": "root"}), ("@daily root id", {"system": "yes"})]
)
@pytest.mark.parametrize("settings", ["[execution]\nproject_uids = 60000\n"])
def test_a_key_of_one_project_gets_no_account(interfaces, text, typed):
    interfaces.start_node(is_alone=False)
    actor = Actor(name="dev", scopes=("read", "write", "exec"), project_id=interfaces.ids["page"])
    interfaces.person = interfaces.run(Visitor(interfaces.app).sign_in(interfaces.services, actor))
    assert "credential of one project can't" in shown(interfaces, text, **typed).text
    pasted(interfaces, "@daily id")
    job = stored(interfaces, "page")["id"]
    assert job["action"]["user"] is None
    assert job["action"]["cwd"] is None
    assert job["run_on"] == ""
    assert job["owner"] == "crontab:::stdin"
    assert set(job["action"]["env"]) == {"SHELL", "PATH"}


def test_an_import_warns_about_programs_and_a_repeated_one_about_new_boot_lines(
    interfaces, imported
):
    lines = "@daily cd /srv && if test -d a; then LANG=C dbdump 2>&1 | cat; fi\n"
    lines += "@daily . ~/.profile; report\n@reboot /bin/true\n"
    assert imported(lines) == 0
    assert interfaces.cli.err.count("warning") == 1
    assert imported(f"{lines}@reboot /bin/false\n") == 0
    boot, program = re.findall(r"warning: (.*)", interfaces.cli.err)
    assert boot == "`false` is a new job for an @reboot line, so its command may start twice"
    assert program.endswith("won't find `dbdump` on its PATH, which is /usr/bin:/bin")


def test_of_identical_lines_the_one_with_the_variables_of_a_job_exists(interfaces, imported):
    old = "DB=old\n@daily date\n"
    assert imported(old, project="api") == 0
    [job] = previewed(interfaces, f"DB=new\n@daily date\n{old}")["jobs"]
    assert job["action"]["env"]["DB"] == "new"
