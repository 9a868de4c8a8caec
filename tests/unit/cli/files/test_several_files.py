"""`everbell apply` takes several files and directories as one plan."""

import json
from pathlib import Path

import pytest

from everbell.cli.files.job_file import several


def write(path, *jobs, **settings):
    action = {"kind": "command", "argv": ["true"]}
    bodies = [{"name": job} if isinstance(job, str) else job for job in jobs]
    Path(path).parent.mkdir(exist_ok=True)
    file = settings | {"jobs": [{"action": action, **body} for body in bodies]}
    Path(path).write_text(json.dumps(file, indent=1))


def stored(cli):
    assert cli("job", "list", "--json") == 0
    return sorted(f"{job['project']}/{job['name']}" for job in json.loads(cli.out)["data"])


def test_needs_can_cross_files(cli):
    write("a.yaml", {"name": "report", "schedule": "@daily", "needs": ["extract"]})
    write("b.yaml", {"name": "extract", "schedule": "@daily"})

    assert cli("apply", "-f", "a.yaml", "-f", "b.yaml") == 0

    assert stored(cli) == ["default/extract", "default/report"]


def test_one_file_does_not_prune_the_jobs_of_another(cli):
    write("a.yaml", "a", "old", owner="shop")
    assert cli("apply", "-f", "a.yaml") == 0
    write("a.yaml", "a", owner="shop")
    write("b.yaml", "b", owner="shop")

    assert cli("apply", "-f", "a.yaml", "-f", "b.yaml", "--yes") == 0

    assert stored(cli) == ["default/a", "default/b"]


def test_a_mistake_in_a_later_file_stores_nothing_and_names_its_place(cli):
    write("one/jobs.yaml", "a")
    write("two/jobs.yaml", {"name": "b", "schedule": "61 * * * *"})

    assert cli("apply", "-f", "one", "-f", "two") == 2

    assert "two/jobs.yaml, line 11: job `b`" in cli.err
    assert stored(cli) == []


def test_a_directory_gives_its_own_visible_job_files_once(cli):
    for path in ("a.yml", "b.JSON", ".hidden.yaml", "c.txt", "below.yaml/d.yaml"):
        Path("jobs").mkdir(exist_ok=True)
        write(f"jobs/{path}", Path(path).stem.strip("."))

    assert cli("apply", "-f", "jobs", "-f", "./jobs/a.yml") == 0

    assert stored(cli) == ["default/a", "default/b"]


def test_an_empty_directory_is_refused(bare_cli):
    Path("jobs").mkdir()

    assert bare_cli("apply", "-f", "jobs", "--owner", "shop", "--yes") == 2

    assert "has no job files" in bare_cli.err


@pytest.mark.parametrize("target", ["gone.yaml", "b.yaml"], ids=["broken", "loop"])
def test_a_bad_link_in_a_directory_is_not_skipped(bare_cli, target):
    write("jobs/a.yaml", "a")
    Path("jobs/b.yaml").symlink_to(target)

    assert bare_cli("apply", "-f", "jobs", "--check") == 2

    assert "can't read jobs/b.yaml" in bare_cli.err


def test_too_many_files_are_refused(bare_cli, monkeypatch):
    monkeypatch.setattr(several, "MAX_FILES", 1)
    write("jobs/a.yaml", "a")
    write("jobs/b.yaml", "b")

    assert bare_cli("apply", "-f", "jobs", "--check") == 2


def test_a_job_in_two_files_is_refused(bare_cli):
    write("a.yaml", "same")
    write("b.yaml", "same")

    assert bare_cli("apply", "-f", "a.yaml", "-f", "b.yaml") == 2

    assert "b.yaml, line 10: job `same` is also in a.yaml, line 10" in bare_cli.err


@pytest.mark.parametrize(
    ("first", "second", "key"),
    [
        ({"owner": "shop"}, {"owner": "ops"}, "owner"),
        ({"owner": "shop"}, {}, "owner"),
        ({}, {"format_version": 1}, "format_version"),
        ({"owner": "shop", "project": "eu"}, {"owner": "shop", "project": "us"}, "project"),
    ],
)
def test_settings_that_one_request_cannot_keep_apart_are_refused(bare_cli, first, second, key):
    write("a.yaml", "a", **first)
    write("b.yaml", "b", **second)

    assert bare_cli("apply", "-f", "a.yaml", "-f", "b.yaml", "--check") == 2

    assert f"`{key}`" in bare_cli.err


def test_each_job_keeps_the_project_of_its_file(cli):
    assert cli("project", "create", "eu") == 0
    write("a.yaml", "sync", project="eu")
    write("b.yaml", "sync")

    assert cli("apply", "-f", "a.yaml", "-f", "b.yaml") == 0

    assert stored(cli) == ["default/sync", "eu/sync"]


def test_defaults_stay_in_their_file(cli):
    write("a.yaml", "a", defaults={"timezone": "Asia/Tokyo"})
    write("b.yaml", "b")

    assert cli("apply", "-f", "a.yaml", "-f", "b.yaml") == 0

    assert cli("job", "get", "b", "--json") == 0
    assert json.loads(cli.out)["data"]["timezone"] == "UTC"
