"""A deployment with `everbell apply` can be reverted."""

import json
from pathlib import Path

import pytest

from everbell.cli.files.job_file import parts

TRUE = {"kind": "command", "argv": ["true"]}
LATER = "30d"


def write(path, *jobs, owner="shop"):
    bodies = [{"name": job} if isinstance(job, str) else job for job in jobs]
    Path(path).parent.mkdir(exist_ok=True, parents=True)
    Path(path).write_text(
        json.dumps({"owner": owner, "jobs": [{"action": TRUE, **job} for job in bodies]})
    )


def deploy(cli, *jobs, owner="shop"):
    write("jobs.json", *jobs, owner=owner)
    assert cli("apply", "-f", "jobs.json", "--yes") == 0, cli.err


def data(cli, *words):
    assert cli(*words, "--json") == 0, cli.err
    return json.loads(cli.out)["data"]


def listed(cli):
    """Return the id of each job that runs, by name."""
    return {job["name"]: job["id"] for job in data(cli, "job", "list") if job["enabled"]}


def future_jobs(cli):
    return [run["job"] for run in data(cli, "run", "list", "--future")]


@pytest.fixture
def removed(cli):
    """The command line, after `remind` was removed with a future run."""
    deploy(cli, "remind")
    assert cli("job", "run", "remind", "--at", LATER, "--key", "order-1") == 0
    deploy(cli)
    return cli


def test_a_removed_job_returns_with_its_future_runs(removed):
    deploy(removed, "remind")

    assert listed(removed) == {"remind": 1}
    assert future_jobs(removed) == ["remind"]


def test_a_run_that_is_cancelled_meanwhile_stays_cancelled(removed):
    assert removed("run", "cancel", "--job", "remind", "--key", "order-1") == 0, removed.err

    deploy(removed, "remind")

    assert future_jobs(removed) == []


def test_a_retired_job_takes_no_request(removed):
    assert removed("job", "run", "remind", "--at", LATER) != 0

    assert "has left its file" in removed.err


def test_a_retired_job_is_only_listed_with_the_deleted_jobs(removed):
    assert data(removed, "job", "list") == []
    assert [(job["name"], job["retired"]) for job in data(removed, "job", "undelete")] == [
        ("remind", True)
    ]


def test_the_status_says_nothing_about_a_retired_job(cli):
    deploy(cli, "remind")
    assert cli("job", "run", "remind") == 0
    assert cli("hold", "job", "remind") == 0

    deploy(cli)
    cli("status", "--json")

    assert "remind" not in cli.out


@pytest.mark.parametrize("command", ["why", "job get"])
def test_a_retired_job_says_so(removed, command):
    removed(*command.split(), "remind")

    assert "retired" in removed.out.lower()


def test_the_same_file_again_changes_nothing(removed):
    assert removed("apply", "-f", "jobs.json", "--plan") == 0


def test_undelete_keeps_the_runs_of_a_retired_job(removed):
    assert removed("job", "undelete", "remind") == 0

    assert [job["id"] for job in data(removed, "job", "list")] == [1]
    assert future_jobs(removed) == ["remind"]


def test_a_new_job_takes_the_name(removed):
    assert removed("job", "create", "remind", "--", "true") == 0

    assert listed(removed) == {"remind": 2}
    assert data(removed, "job", "get", "1")["name"] == "remind.retired-1"


def test_another_file_adopts_a_retired_job(removed):
    deploy(removed, "remind", owner="crm")

    assert listed(removed) == {"remind": 1}


def test_an_edit_keeps_a_job_retired(removed):
    assert removed("job", "edit", "remind", "--tag", "x") == 0

    deploy(removed, "remind")

    assert listed(removed) == {"remind": 1}


def test_a_disabled_job_returns_disabled(cli):
    deploy(cli, "remind")
    assert cli("job", "disable", "remind") == 0
    deploy(cli)

    deploy(cli, "remind")

    assert [job["enabled"] for job in data(cli, "job", "list")] == [False]


def test_the_plan_begins_with_a_removal_and_its_work(cli):
    deploy(cli, "remind")
    assert cli("job", "run", "remind", "--at", LATER) == 0
    write("jobs.json", "reminder")

    assert cli("apply", "-f", "jobs.json", "--plan") == 8

    assert cli.out.startswith("- default/remind, with 1 waiting run\n+ default/reminder\n")


def test_a_rename_can_be_corrected_after_its_revert(cli):
    deploy(cli, "old")
    deploy(cli, "new")
    deploy(cli, "old")

    deploy(cli, {"name": "new", "renamed_from": "old"})

    assert listed(cli) == {"new": 1}


@pytest.mark.parametrize("other_count", [0, 12], ids=["whole", "in parts"])
def test_a_reverted_rename_keeps_the_job(cli, monkeypatch, other_count):
    monkeypatch.setenv("EVERBELL_API_MAX_BATCH", "5")
    monkeypatch.setattr(parts, "PART_JOBS", 5)
    others = [f"other-{number}" for number in range(other_count)]
    deploy(cli, "old", *others)
    deploy(cli, {"name": "new", "renamed_from": "old"}, *others)

    deploy(cli, "old", *others)

    assert listed(cli)["old"] == 1
    assert data(cli, "job", "undelete") == []


def test_a_project_takes_its_retired_jobs_along(cli):
    assert cli("project", "create", "crm") == 0
    deploy(cli, {"name": "remind", "project": "crm"})
    deploy(cli)

    assert cli("project", "delete", "crm", "--yes") == 0, cli.err

    assert data(cli, "job", "undelete") == []


def test_a_project_that_stays_keeps_its_retired_jobs(cli):
    assert cli("project", "create", "crm") == 0
    deploy(cli, {"name": "remind", "project": "crm"}, {"name": "stays", "project": "crm"})
    deploy(cli, {"name": "stays", "project": "crm"})

    assert cli("project", "delete", "crm", "--yes") != 0

    assert [job["name"] for job in data(cli, "job", "undelete")] == ["remind"]


@pytest.fixture
def moved(cli):
    """The command line, after the file of `remind` has moved into a subfolder."""
    write("jobs/a.json", "stays")
    write("jobs/b.json", "remind")
    assert cli("apply", "-f", "jobs") == 0
    Path("jobs/mail").mkdir()
    Path("jobs/mail/broken.yaml").write_text("[")
    Path("jobs/b.json").rename("jobs/mail/b.json")
    return cli


def test_a_job_in_a_subfolder_is_not_removed(moved):
    assert moved("apply", "-f", "jobs", "--yes") == 2

    assert "add `-f jobs/mail`" in moved.err
    assert listed(moved) == {"stays": 1, "remind": 2}


def test_a_job_in_a_hidden_folder_is_removed(moved):
    Path("jobs/mail").rename("jobs/.mail")

    assert moved("apply", "-f", "jobs", "--yes") == 0

    assert listed(moved) == {"stays": 1}


def test_a_subfolder_for_another_project_keeps_no_job(moved):
    write("jobs/mail/b.json", {"name": "remind", "project": "staging"})

    assert moved("apply", "-f", "jobs", "--yes") == 0

    assert listed(moved) == {"stays": 1}


def test_a_disabled_job_runs_when_another_file_adopts_it(cli):
    deploy(cli, {"name": "remind", "enabled": False})
    deploy(cli)

    deploy(cli, "remind", owner="crm")

    assert listed(cli) == {"remind": 1}
