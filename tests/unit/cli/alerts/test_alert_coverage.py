"""An alert says how many jobs it covers, and `doctor` says when a failure would go unheard."""

import json

import pytest

TO = ("--to", "https://example.com/ops")


@pytest.fixture
def shop(cli):
    for name, tags in (("backup", ["db"]), ("vacuum", ["db", "noisy"]), ("mails", [])):
        words = [word for tag in tags for word in ("--tag", tag)]
        assert cli("job", "create", name, *words, "--", "true") == 0
    return cli


@pytest.mark.parametrize(
    ("selectors", "number"),
    [
        ("", 3),
        ("--tag !noisy", 2),
        ("--tag db --tag !noisy", 1),
        ("--tag !db --tag !noisy", 1),
        ("--job mails --job vacuum --tag !noisy", 1),
        ("--job backup --tag db", 2),
        ("--tag nosy", 0),
    ],
)
def test_creating_and_listing_an_alert_count_its_jobs(shop, selectors, number):
    assert shop("alert", "create", "ops", *TO, *selectors.split()) == 0
    assert (f"covers {number} job" if number else "covers no job") in shop.err
    shop("alert", "list", "--json")
    assert [alert["covers"] for alert in json.loads(shop.out)["data"]] == [number]


@pytest.mark.parametrize("selector", ["db", "!db", "!noisy", "!other"])
def test_a_selector_means_the_same_as_in_the_list_of_jobs(shop, selector):
    shop("job", "list", "--tag", selector, "--json")
    listed = len(json.loads(shop.out)["data"])
    shop("alert", "create", "ops", *TO)
    assert shop("alert", "edit", "ops", "--tag", selector) == 0
    assert f"covers {listed} job" in shop.err


def test_a_misspelled_tag_gets_a_warning(shop):
    assert shop("alert", "create", "ops", *TO, "--tag", "db", "--tag", "!nosiy") == 0
    assert "the tag `nosiy`, which no job has" in shop.err


@pytest.mark.parametrize("others", ["", "--job backup", "--tag db --tag nosiy"])
def test_a_misspelled_job_gets_one_warning(shop, others):
    assert shop("alert", "create", "ops", *TO, *others.split(), "--job", "bakcup") == 0

    assert "names the job `bakcup`, which doesn't exist" in shop.err
    assert shop.err.count("bakcup") == 1


@pytest.mark.parametrize(
    ("count", "listed"), [(2, "`j0` and `j1`"), (7, "`j0`, `j1`, `j2`, `j3`, `j4` and 2 more")]
)
def test_several_unknown_jobs_share_one_warning(shop, count, listed):
    options = [f"--job=j{number}" for number in range(count)]

    assert shop("alert", "create", "ops", *TO, *options) == 0

    assert f"names the jobs {listed}, which don't exist" in shop.err


def test_doctor_names_the_jobs_without_an_alert_and_a_dependence_on_local_mail(shop, tmp_path):
    shop("doctor")
    assert "failures of 3 enabled jobs: backup, vacuum, mails" in shop.out
    (tmp_path / "sendmail").touch(0o755)
    assert shop("alert", "create", "ops", "--to", "ops@example.com", "--tag", "!noisy") == 0
    shop("doctor")
    assert "failures of 1 enabled job: vacuum" in shop.out
    assert "own mail system" in shop.out
    shop("alert", "create", "chat", *TO)
    shop("doctor")
    assert "no alert reports" not in shop.out
    assert "own mail system" not in shop.out


def test_an_alert_names_other_projects_that_have_none(shop):
    for project in ("billing", "empty"):
        shop("project", "create", project)
    shop("job", "create", "bill", "-p", "billing", "--", "true")
    assert shop("alert", "create", "ops", *TO) == 0
    assert "--project billing" in shop.err
    assert "empty" not in shop.err
    assert shop("alert", "create", "ops", "-p", "billing", *TO) == 0
    assert "no alert reports" not in shop.err
