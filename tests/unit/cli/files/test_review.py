"""A plan shows what a reviewer must see, and no passwords. The history says why it was applied."""

import json
import re
from pathlib import Path

import pytest

TRUE = {"kind": "command", "argv": ["true"]}


def apply(cli, *options, **fields):
    job = {"name": "dump", "schedule": "@daily", "action": TRUE, **fields}
    Path("jobs.json").write_text(json.dumps([job]))
    return cli("apply", "-f", "jobs.json", *options)


def script(last_line):
    return {"kind": "script", "text": "echo 'a line that stays as it is'\n" * 20 + last_line}


def test_a_changed_script_shows_its_changed_lines(cli):
    apply(cli, action=script("echo old"))

    apply(cli, "--plan", action=script("echo new"))

    assert "      -echo old\n      +echo new\n" in cli.out
    assert cli.out.count("a line that stays") == 2


def test_a_changed_password_in_a_script_is_reported_but_hidden(cli):
    apply(cli, action=script("mysql -phunter1"))

    apply(cli, "--plan", action=script("mysql -phunter2"))

    assert "action.text: only a hidden value changes" in cli.out
    assert "hunter" not in cli.out


def test_a_new_job_shows_its_action_without_passwords(cli):
    env = {"PGHOST": "db1", "PGPASSWORD": "hunter2"}
    action = {"kind": "command", "argv": ["backup", "--password", "hunter2"], "env": env}

    apply(cli, "--plan", action=action)

    assert "+argv: backup --password '***'" in cli.out
    assert '"PGHOST": "db1"' in cli.out
    assert "hunter2" not in cli.out


def test_a_changed_variable_shows_both_values(cli):
    apply(cli, action=TRUE | {"env": {"PGHOST": "db1.internal"}})

    apply(cli, "--plan", action=TRUE | {"env": {"PGHOST": "db2.internal"}})

    assert 'action.env.PGHOST: "db1.internal" -> "db2.internal"' in cli.out


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("PGPASSWORD", "hunter2"),
        ("DBPASS", "hunter2"),
        ("STRIPE_KEY", "hunter2"),
        ("DATABASE_URL", "postgres://ann:hunter2@db/shop"),
        ("DSN", "host=db password=hunter2"),
        ("HOOK", "https://chat.example.com/hooks/hunter2AbCdEf012345"),
        ("GH", "ghp_hunter2AbCdEf0123456789"),
    ],
)
def test_a_variable_that_may_be_a_password_stays_hidden(cli, name, value):
    apply(cli, action=TRUE | {"env": {name: value}})

    assert apply(cli, "--plan", "--json", action=TRUE | {"env": {name: value + "x"}}) == 8

    assert "hunter2" not in cli.out


def test_a_disabled_job_is_named_but_is_no_change(cli):
    apply(cli)
    cli("job", "disable", "dump")

    assert apply(cli, "--plan") == 0

    assert re.search(r"! default/dump was disabled by local.* at \d{4}-.*, and stays so", cli.out)


def test_an_overridden_job_is_named(cli):
    apply(cli)
    cli("job", "edit", "dump", "--override", "0 5 * * *")

    apply(cli, "--plan")

    assert "! default/dump was overridden with `0 5 * * *` by local" in cli.out


def test_a_job_that_its_file_disables_is_not_named(cli):
    apply(cli, enabled=False)

    apply(cli, "--plan", enabled=False)

    assert "!" not in cli.out


def test_each_version_has_the_reason_of_its_own_apply(cli):
    apply(cli, "--reason", "commit 1")
    cli("job", "edit", "dump", "--timeout", "5m")
    apply(cli, "--reason", "commit 2")

    cli("job", "history", "dump", "--json")

    versions = json.loads(cli.out)["data"]
    assert [version.get("reason") for version in versions] == ["commit 2", None, "commit 1"]
    cli("job", "history", "dump")
    assert "  reason: commit 2\n" in cli.out


def test_the_audit_log_has_the_job_and_the_reason(cli):
    apply(cli, "--reason", "commit 1")

    assert cli("audit", "--job", "dump") == 0

    assert re.search(r"local.*job\.create.*dump.*commit 1", cli.out)


def test_the_audit_log_continues_at_the_advised_cursor(cli):
    apply(cli)
    cli("job", "disable", "dump")
    cli("audit", "--kind", "job", "--limit", "1")
    [cursor] = re.findall(r"`--cursor (\d+)`", cli.err)

    cli("audit", "--kind", "job", "--cursor", cursor, "--json")

    assert [entry["what"] for entry in json.loads(cli.out)["data"]] == ["job.create"]


def check(cli, existing, field, value, **settings):
    jobs = [{"name": existing}, {"name": "last", field: value}]
    defaults = {"schedule": "@daily", "action": TRUE}
    Path("jobs.json").write_text(json.dumps({"defaults": defaults, "jobs": jobs, **settings}))
    return cli("apply", "-f", "jobs.json", "--check")


@pytest.mark.parametrize("typo", ["extrct", "extracts", "exrtact", "extrakt", "Extract"])
def test_a_check_refuses_a_typo_in_needs(bare_cli, typo):
    assert check(bare_cli, "extract", "needs", [typo]) == 2

    assert "did you mean `extract`?" in bare_cli.err


def test_a_check_refuses_a_typo_in_then(bare_cli):
    assert check(bare_cli, "upload", "then", [{"job": "uplod"}]) == 2


@pytest.mark.parametrize(
    ("existing", "needed"),
    [("report-us", "report-eu"), ("shard-1", "shard-2"), ("db", "dw"), ("other", "lost")],
)
def test_a_check_accepts_other_unknown_names(bare_cli, existing, needed):
    assert check(bare_cli, existing, "needs", [needed]) == 0


def test_other_jobs_declares_a_similar_name_as_real(cli):
    assert check(cli, "report-us", "needs", ["report-uk"], other_jobs=["report-uk"]) == 0

    assert cli("apply", "-f", "jobs.json") == 0


def test_short_forms_are_merged_with_defaults(cli):
    defaults = {"schedule": "@daily", "action": TRUE, "misfire": {"max_catch_up": 7}}
    jobs = [{"name": "a"}, {"name": "b", "needs": ["a"], "misfire": "all"}]
    Path("jobs.json").write_text(json.dumps({"defaults": defaults, "jobs": jobs}))

    assert cli("apply", "-f", "jobs.json") == 0

    cli("job", "get", "b", "--json")
    job = json.loads(cli.out)["data"]
    assert job["needs"]["jobs"] == ["a"]
    assert job["misfire"]["policy"] == "all"
    assert job["misfire"]["max_catch_up"] == 7


def test_the_api_takes_the_short_forms(cli):
    job = {"name": "b", "schedule": "@daily", "action": TRUE, "needs": ["a"], "misfire": "all"}
    Path("jobs.json").write_text(json.dumps([job | {"retry": 3}]))

    assert cli("job", "import", "jobs.json") == 0

    cli("job", "get", "b", "--json")
    assert json.loads(cli.out)["data"]["retry"]["max"] == 3


@pytest.mark.parametrize(
    "line",
    ['password = "hunter2"', """post '{"user": "a", "api_key":"hunter2"}'""", "DBPASS=hunter2 x"],
)
def test_a_plan_hides_a_value_whose_name_suggests_a_password(cli, line):
    apply(cli, "--plan", action=script(f"connect\n{line}"))

    assert "connect" in cli.out
    assert "hunter" not in cli.out


TOKEN = "x8Kq2LmP-0aZr7Tb_Yw3NcV"
WITH_TOKEN = {
    "option": {"action": {"kind": "command", "argv": ["mysqldump", f"-p{TOKEN}"]}},
    "argument": {"action": {"kind": "command", "argv": ["curl", f"https://example.com/{TOKEN}"]}},
    "path": {"action": {"kind": "http", "url": f"https://example.com/hooks/{TOKEN}/run"}},
    "query": {"action": {"kind": "http", "url": f"https://example.com/?token={TOKEN}"}},
    "data": {"action": {"kind": "http", "url": "https://example.com"}, "data": {"token": [TOKEN]}},
}


@pytest.mark.parametrize("options", [["--plan"], ["--plan", "--json"], ["--json"]], ids=" ".join)
@pytest.mark.parametrize("place", WITH_TOKEN)
def test_no_form_of_a_plan_has_a_token(cli, place, options):
    harmless = {"name": "hook", "action": {"kind": "command", "argv": ["true"]}}
    Path("hook.json").write_text(json.dumps([harmless]))
    assert cli("apply", "-f", "hook.json") == 0
    Path("hook.json").write_text(json.dumps([harmless | WITH_TOKEN[place]]))

    cli("apply", "-f", "hook.json", *options)

    assert "***" in cli.out
    assert TOKEN[:8] not in cli.out + cli.err


def test_a_plan_shows_a_new_commit_of_an_image(cli):
    assert apply(cli) == 0

    apply(cli, "--plan", action={"kind": "command", "argv": ["run", "app:9f2c7a41be03d65c8a17"]})

    assert "+run app:9f2c7a41be03d65c8a17" in cli.out
