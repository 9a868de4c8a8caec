"""Django shows the bounds of schedules from run time, and the jobs of a later release."""

import re
from datetime import UTC, datetime
from html import unescape

import pytest
from django.core.management import call_command
from django.db import transaction

from everbell import cron, every
from support.databases import aged
from support.shop import shop_in

HOME = "/admin/everbell/job/"
YEAR = datetime.now(UTC).year + 2
BOUNDS = f"starting {YEAR}-03-03 until {YEAR}-03-05"


@pytest.fixture(autouse=True, scope="module")
def shop(tmp_path_factory):
    with shop_in(tmp_path_factory.mktemp("shop")) as directory:
        call_command("migrate", verbosity=0)
        yield directory


@pytest.fixture
def trials():
    from everbell.django import schedules

    of_job = schedules("count_users")
    of_job.set(1, every(2).days.at("08:00").starting(f"{YEAR}-03-03").until(f"{YEAR}-03-05"))
    yield of_job
    of_job.remove(1)


@pytest.fixture
def job(trials):
    from everbell.django.client import connect

    with connect() as client:
        return client.jobs.get(trials.get(1).name)


@pytest.fixture
def admin():
    from django.contrib.auth.models import User
    from django.test import Client

    user, _ = User.objects.get_or_create(username="admin", is_staff=True, is_superuser=True)
    browser = Client()
    browser.force_login(user)
    return browser


def text(response):
    assert response.status_code == 200
    return " ".join(unescape(re.sub(r"<[^>]+>", " ", response.text)).split())


def previewed(admin, job, **fields):
    response = admin.get(f"{HOME}{job.id}/preview/", fields)
    assert BOUNDS in text(response)
    return re.findall(r'datetime="\d+-(.{11})', response.text)


@pytest.mark.parametrize("override", [["--clear"], ["--times", "09:00"]])
def test_pages_and_commands_show_the_bounds(admin, job, capsys, override):
    call_command("scheduled_jobs", "override", job.name, *override)
    call_command("scheduled_jobs", "list")

    assert capsys.readouterr().out.count(BOUNDS) == 2
    assert BOUNDS in text(admin.get(HOME))
    assert text(admin.get(f"{HOME}{job.id}/change/")).count(BOUNDS) == 2


@pytest.mark.parametrize(
    ("fields", "slots"),
    [
        ({"override_times": "09:00"}, ["03-03T09:00", "03-04T09:00", "03-05T09:00"]),
        (
            {"override_interval": "23:00:00"},
            ["03-03T00:00", "03-03T23:00", "03-04T22:00", "03-05T21:00"],
        ),
    ],
)
def test_an_override_has_the_previewed_slots(admin, job, fields, slots):
    assert previewed(admin, job, **fields) == slots

    assert admin.post(f"{HOME}{job.id}/change/", {"enabled": "on", **fields}).status_code == 302

    assert previewed(admin, job, **fields) == slots
    assert previewed(admin, job) == ["03-03T08:00", "03-05T08:00"]


def test_a_new_end_during_an_override_keeps_the_start(trials, job):
    call_command("scheduled_jobs", "override", job.name, "--times", "09:00")

    trials.set(1, cron(trials.get(1).schedule).until(f"{YEAR}-04-01"))

    assert trials.get(1).next_run == datetime(YEAR, 3, 3, 8, tzinfo=UTC)


def test_a_past_end_cancels_at_the_commit(admin, trials, job):
    with transaction.atomic():
        trials.set(1, cron(job.schedule).until("2020-01-01"))

    assert trials.get(1).next_run is None
    assert "Next: never" in text(admin.get(f"{HOME}{job.id}/change/"))
    assert "Next: never" in text(admin.get(f"{HOME}{job.id}/preview/?override_times=09:00"))


@pytest.mark.parametrize(
    ("field", "shown"),
    [("priority", "can't be read"), ("schedule", "at dusk"), ("override", "at dusk")],
)
def test_a_job_of_a_later_release_is_shown(shop, admin, job, capsys, field, shown):
    with aged.connect(next(shop.glob("*everbell*.sqlite3"))) as db:
        newer = f"json_set(definition, '$.{field}', 'at dusk')"
        db.execute(f"UPDATE definitions SET definition = {newer} WHERE job_id = ?", (job.id,))

    for page in ("", f"{job.id}/change/"):
        assert shown in text(admin.get(HOME + page))
    call_command("scheduled_jobs", "list")
    assert shown in capsys.readouterr().out


def test_an_instant_is_shown_in_the_current_zone(admin, trials):
    trials.set(1, every.hour.until(datetime(YEAR, 3, 5, 8, tzinfo=UTC)))

    assert f"until {YEAR}-03-05 09:00:00 CET" in text(admin.get(HOME))
