"""`everbell apply --check` finds a file's mistakes without a server, and `--dry-run` plans."""

import json
import re

import pytest

JOB = "- name: nightly\n  action: {kind: command, argv: ['true']}\n"


@pytest.fixture
def write(tmp_path):
    return (tmp_path / "jobs.yaml").write_text


def test_a_valid_file_needs_no_installation(bare_cli, write, tmp_path):
    write(JOB)
    files = set(tmp_path.iterdir())

    assert bare_cli("apply", "-f", "jobs.yaml", "--check") == 0

    assert bare_cli.out == "jobs.yaml: no mistakes found in 1 job\n"
    assert set(tmp_path.iterdir()) == files


def test_the_result_can_be_json(bare_cli, write):
    write(JOB)

    bare_cli("apply", "-f", "jobs.yaml", "--check", "--json")

    assert json.loads(bare_cli.out)["data"] == {"jobs": 1}


@pytest.mark.parametrize(
    "line",
    [
        "  schedule: 61 * * * *",
        "  timezone: Berlin",
        "  retries: 3",
        "  timeout: soon",
        "  exclude: [christmas]",
        "  on_day_off: next",
        "  owner: shop",
    ],
)
def test_a_mistake_gets_its_line_and_the_exit_code_of_a_plan(cli, write, line):
    write(JOB + line)
    exit_code = cli("apply", "-f", "jobs.yaml", "--plan")

    assert cli("apply", "-f", "jobs.yaml", "--check") == exit_code

    assert "error: jobs.yaml, line 3: job `nightly`" in cli.err


def test_each_job_with_a_mistake_is_named(bare_cli, write):
    write(f"{JOB}  schedule: 61 * * * *\n{JOB}")

    assert bare_cli("apply", "-f", "jobs.yaml", "--check") != 0

    assert "line 3: job `nightly`: schedule" in bare_cli.err
    assert "line 4: job `nightly`: name is in the file twice" in bare_cli.err


@pytest.mark.parametrize(
    "text",
    [
        f"{JOB}  project: shop\n{JOB}  project: billing\n",
        f"{JOB}  schedule: '@at 2020-01-01T00:00:00Z'\n",
        f"{JOB}  schedule: '@daily'\n  needs: {{jobs: [elsewhere]}}\n  limits: [database]\n",
        f"{JOB}  renamed_from: old\n  data: {{1: one}}\n",
        "- name: a\n  action: {kind: command, argv: [x], user: shop, env: {A: '${secret.A}'}}\n",
    ],
    ids=["projects", "a past time", "other jobs and limits", "a rename", "users and secrets"],
)
def test_what_depends_on_the_server_passes(bare_cli, write, text):
    write(text)

    assert bare_cli("apply", "-f", "jobs.yaml", "--check") == 0


@pytest.mark.parametrize("schedule", ["every 2 days", "every 1 week"])
def test_an_interval_in_days_passes(bare_cli, write, schedule):
    write(f"{JOB}  schedule: '{schedule}'\n")

    assert bare_cli("apply", "-f", "jobs.yaml", "--check") == 0, bare_cli.err


def test_a_check_is_not_mistaken_for_a_plan(cli, write):
    write(JOB)

    assert cli("apply", "-f", "jobs.yaml", "--check", "--plan") == 2


@pytest.mark.parametrize(("option", "exit_code"), [("--check", 0), ("--dry-run", 8)])
def test_nothing_is_stored(cli, write, option, exit_code):
    write(JOB)

    assert cli("apply", "-f", "jobs.yaml", option) == exit_code

    cli("job", "list", "--json")
    assert json.loads(cli.out)["data"] == []


MANY_MISTAKES = """\
alerts: [ops@example.com]
jobs:
- name: extract
  command: /srv/extract.sh
  schedule: 61 * * * *
- name: load
  needs: [extrakt]
  action: {kind: command, argv: ['true']}
- name: report
  timeout: soon
  action: {kind: command, argv: [report, '${run.slot}']}
"""


@pytest.mark.parametrize("options", [["--check"], []], ids=["a check", "an apply"])
def test_all_mistakes_of_a_file_are_reported_at_once(bare_cli, write, options):
    write(MANY_MISTAKES)

    assert bare_cli("apply", "-f", "jobs.yaml", *options) == 2

    assert re.findall(
        r"^  jobs.yaml, line (\d+): (?:job `\w+`: )?([\w.]+)", bare_cli.err, re.MULTILINE
    ) == [
        ("1", "unknown"),
        ("4", "command"),
        ("3", "action"),
        ("5", "schedule"),
        ("7", "needs"),
        ("10", "timeout"),
        ("11", "action.argv"),
    ]


def test_an_invalid_field_causes_no_false_report_about_another(bare_cli, write):
    write(f"{JOB}  schedule: 5\n  needs: [elsewhere]\n")

    bare_cli("apply", "-f", "jobs.yaml", "--check")

    assert bare_cli.err.startswith("error: jobs.yaml, line 3: job `nightly`: ")
    assert "needs" not in bare_cli.err


def test_a_typo_in_a_need_is_found_beside_a_mistake_of_the_needed_job(bare_cli, write):
    write(
        f"{JOB}  schedule: '@daily'\n  timeout: soon\n"
        "- {name: copy, schedule: '@daily', needs: [nightlx], action: {kind: script, text: x}}\n"
    )

    bare_cli("apply", "-f", "jobs.yaml", "--check")

    assert "did you mean `nightly`?" in bare_cli.err


@pytest.mark.parametrize(
    "fields",
    [
        "action: {kind: http, url: 'https://example.com/?slot=${run.slot}'}",
        "action: {kind: command, argv: [sh, -c, 'pg_dump shop | gzip > /b/shop.gz']}",
        "action: {kind: command, argv: ['true']}, schedule: '* 2 * * *'",
    ],
)
def test_what_only_a_new_job_may_not_have_gets_a_warning(cli, write, fields):
    write(f"- {{name: a, {fields}}}")
    assert cli("apply", "-f", "jobs.yaml", "--plan") == 2

    assert cli("apply", "-f", "jobs.yaml", "--check") == 0

    assert re.match(
        r"warning: jobs.yaml, line 1: job `a`: \S+ will be refused if it is new", cli.err
    )


def test_a_chained_job_gets_no_warning_about_its_grace(bare_cli, write):
    write(
        f"{JOB}  then: [{{job: remote}}]\n- {{name: remote, action: {{kind: external, grace: 1h}}}}"
    )

    assert bare_cli("apply", "-f", "jobs.yaml", "--check") == 0

    assert "warning" not in bare_cli.err
