"""The jobs in Django's admin, without a browser and without a runner.

The tests share one database with the jobs of `support.shop`. They use these:

- `report` ("Report the users") is due each day at 07:30:15 and 23:05.
- `send_orders` is due every 10 minutes, and `clear-sessions` each day.
- `refund` and `count_async` have no schedule. `refund` starts `report` and `send_orders`.

An override is a schedule that a person sets in place of the one in the code. The checkbox
`notify_on_success` is stored as the tag `mail-output`.
"""

import asyncio
import re
from datetime import datetime
from html import unescape

import pytest
from django.core.management import call_command
from django.test import Client, override_settings

from everbell.django.client import connect
from everbell.django.registry import ProjectJobs
from support.schedules.schedule_texts import ADDED
from support.shop import admin_forms, shop_in
from support.shop.edits import change_as_person

HOME = "/admin/everbell/job/"
DAY_US = 86_400 * 10**6


@pytest.fixture(autouse=True, scope="module")
def shop(tmp_path_factory):
    with shop_in(tmp_path_factory.mktemp("shop")) as directory:
        call_command("migrate", verbosity=0)
        yield directory


def visitor(*permissions):
    """Return the test client of a user with these permissions, or of a superuser."""
    from django.contrib.auth.models import Permission, User

    name = "-".join(permissions) or "admin"
    user, _ = User.objects.get_or_create(username=name, is_staff=True, is_superuser=not permissions)
    user.user_permissions.set(Permission.objects.filter(codename__in=permissions))
    browser = Client(enforce_csrf_checks=False)
    browser.force_login(user)
    return browser


@pytest.fixture
def admin():
    return visitor()


def text(response):
    """Return what a page says."""
    page = response.content.decode()
    start = page.index('id="content-start"') if "content-start" in page else 0
    return " ".join(unescape(re.sub(r"<[^>]+>", " ", page[start:])).split())


def job(name):
    with connect() as client:
        return client.jobs.get(name)


def page_of(name, page="change"):
    return f"{HOME}{job(name).id}/{page}/"


def save(browser, name, **fields):
    """Send the form of a job as a browser does; return the page after it."""
    return browser.post(page_of(name), {"enabled": "on", "_continue": "1", **fields}, follow=True)


# --- the list -------------------------------------------------------------------------------------


def test_the_index_links_the_jobs_and_the_list_describes_them(admin):
    index = admin.get("/admin/").content.decode()
    said = text(admin.get(HOME))

    assert HOME in index
    assert "No runner is connected" in said
    assert "send_orders Shop: Send the orders every 10 minutes" in said
    assert "every day at 07:30:15 and 23:05 " in said


@pytest.mark.parametrize(
    ("query", "names"),
    [
        pytest.param("q=ORDER+send", ["send_orders"], id="words in any order and case"),
        pytest.param("state=disabled", ["refund"], id="disabled"),
        pytest.param("state=failed", [], id="failed"),
        pytest.param("o=-1&q=re", ["report", "refund"], id="names in descending order"),
        pytest.param("o=99&p=x&q=report", ["report"], id="invalid column and page"),
    ],
)
def test_the_list_is_searched_filtered_and_sorted(admin, query, names):
    with connect() as client:
        client.jobs.disable("refund")

    page = admin.get(f"{HOME}?{query}").content.decode()

    linked_names = re.findall(r'/change/">(\w+)</a>', page)
    assert linked_names == names


# --- overrides ------------------------------------------------------------------------------------


@pytest.fixture
def restore_report():
    yield
    change_as_person("report", enabled=True, override=None, start_at=None, tags=[])


def test_an_override_replaces_the_schedule_until_it_is_cleared(admin, restore_report):
    # Enter times of day.
    said = text(save(admin, "report", override_times="02:00, 14:30:15"))
    assert "was changed successfully" in said
    assert "Default: every day at 07:30:15 and 23:05" in said
    assert "Every day at 02:00 and 14:30:15" in said
    assert job("report").override == "times 02:00, 14:30:15"

    # Replace them with an interval.
    save(admin, "report", override_interval="05:30")
    assert job("report").override == "interval 05:30"

    # Ticking the checkbox keeps the override.
    save(admin, "report", override_interval="05:30", notify_on_success="on")
    assert job("report").override == "interval 05:30"
    assert job("report").tags == ("mail-output",)

    # An empty form clears both.
    save(admin, "report")
    assert job("report").override is None
    assert job("report").tags == ()


def opened_in(response):
    """Return the hidden field in which a form remembers the job as its page has shown it."""
    return unescape(re.search(r'name="opened" value="([^"]*)"', response.content.decode())[1])


@pytest.mark.parametrize("override", ADDED)
def test_an_edit_keeps_an_override_that_the_form_has_no_field_for(admin, restore_report, override):
    change_as_person("report", override=override, start_at="2020-01-01T00:00:00Z")
    opened = opened_in(admin.get(page_of("report")))

    save(admin, "report", opened=opened, notify_on_success="on")

    assert job("report").override == override
    assert job("report").tags == ("mail-output",)


@pytest.fixture
def old_page(admin, restore_report):
    """The page of `report` from before an operator has disabled it and set an override."""
    page = admin.get(page_of("report"))
    change_as_person("report", enabled=False, override="times 05:00")
    return page


def test_an_old_page_undoes_no_change_of_an_operator(admin, old_page):
    save(admin, "report", opened=opened_in(old_page), notify_on_success="on")

    stored = job("report")
    assert stored.enabled is False
    assert stored.override == "times 05:00"
    assert stored.tags == ("mail-output",)


def test_an_old_page_replaces_the_override_of_an_operator_only_after_a_warning(admin, old_page):
    warning_page = save(admin, "report", opened=opened_in(old_page), override_times="06:00")

    assert "the override is now “times 05:00”" in text(warning_page)
    assert job("report").override == "times 05:00"

    save(admin, "report", opened=opened_in(warning_page), override_times="06:00")

    assert job("report").enabled is False
    assert job("report").override == "times 06:00"


def test_the_preview_shows_the_next_runs_that_a_saved_override_has(admin, restore_report):
    fields = {"override_times": "", "override_interval": "07:30"}

    preview = admin.get(page_of("report", "preview"), fields).content.decode()
    save(admin, "report", **fields)

    first_previewed = re.search(r'datetime="([^"]+)"', preview)[1]
    assert "Every 7 minutes 30 seconds" in preview
    assert job("report").next_run == datetime.fromisoformat(first_previewed)


@pytest.mark.parametrize(
    ("fields", "message", "marked_fields"),
    [
        (
            {"override_times": "02:00", "override_interval": "05:30"},
            "Give either times or an interval, not both.",
            2,
        ),
        ({"override_times": "25:00"}, "25:00", 1),
        ({"override_interval": "5 minutes"}, "write MM:SS such as 05:30", 1),
        ({"override_interval": "00:00"}, "not positive", 1),
    ],
)
def test_a_wrong_override_is_explained_at_its_field(admin, fields, message, marked_fields):
    said = text(save(admin, "report", **fields))
    preview = text(admin.get(page_of("report", "preview"), fields))

    assert said.count(message) == marked_fields
    assert "In use: Every day at 07:30:15 and 23:05" in said
    assert job("report").override is None
    assert preview.count(message) == 1


def test_a_nul_character_in_the_preview_is_explained(admin):
    preview = admin.get(page_of("report", "preview"), {"override_times": "\0"})

    assert "Null characters are not allowed" in text(preview)


@pytest.fixture
def hidden_doubtful_schedule():
    """An override of `report` hides a schedule that gets a warning: each minute from 03:00."""
    original = job("report").schedule
    change_as_person("report", schedule="* 3-4 * * *", override_times="05:00")
    yield
    change_as_person("report", schedule=original, override=None)


def test_the_admin_shows_the_warning_of_a_change_once(admin, hidden_doubtful_schedule):
    said = text(save(admin, "report", override_times=""))

    assert said.count("report has the schedule * 3-4 * * *") == 1


def test_the_command_shows_the_warning_of_a_change_once(hidden_doubtful_schedule, capsys):
    call_command("scheduled_jobs", "override", "report", "--clear")

    assert capsys.readouterr().err.count("`report` has the schedule `* 3-4 * * *`") == 1


# --- runs, holds and actions ----------------------------------------------------------------------


def test_a_job_is_queued_and_the_page_says_what_it_waits_for(admin):
    said = text(admin.post(page_of("refund", "run"), follow=True))

    assert "Queued: refund" in said
    assert "Queued runs start when a runner is connected." in said
    assert "Starts after" not in said
    assert "Then starts report send_orders" in said


@pytest.fixture
def release_afterwards():
    yield
    admin_forms.release(visitor(), f"{HOME}release/", "skip")


def test_all_jobs_are_held_with_a_reason_and_released_with_a_choice(admin):
    assert "Hold all jobs" in text(admin.get(HOME))

    # The banner of the hold replaces the button.
    said = text(admin.post(f"{HOME}hold/", {"reason": "new <disks>"}, follow=True))
    assert "All jobs are on hold since" in said
    assert "by admin: new <disks>" in said
    assert "Hold all jobs" not in said

    # A release without a choice is refused.
    said = text(admin.post(f"{HOME}release/"))
    assert "Choose what happens to missed runs." in said
    assert "on hold" in text(admin.get(HOME))

    # With a choice, the hold ends.
    said = text(admin_forms.release(admin, f"{HOME}release/", "skip"))
    assert "Released: all jobs" in said
    assert "on hold since" not in said


def test_a_second_hold_of_all_jobs_is_refused(admin, release_afterwards):
    admin.post(f"{HOME}hold/", {"reason": "new disks"})

    second = admin.post(f"{HOME}hold/", {"reason": "me too"})

    assert second.status_code == 409
    assert "already" in text(second)


@pytest.fixture
def global_hold(release_afterwards):
    """A hold of all projects. Its banner ends with the reason, and then any link "Release"."""
    with connect() as client:
        client.holds.create("all", reason="maintenance")


def test_a_named_project_shows_a_global_hold_without_a_link_to_release_it(admin, global_hold):
    with connect() as client:
        client.projects.create("shop")

    with override_settings(EVERBELL={"project": "shop"}):
        said = text(admin.get(HOME))

    assert "maintenance." in said
    assert "maintenance. Release" not in said


def test_the_default_project_can_release_a_global_hold(admin, global_hold):
    assert "maintenance. Release" in text(admin.get(HOME))

    admin_forms.release(admin, f"{HOME}release/", "skip")

    assert "on hold since" not in text(admin.get(HOME))


def act_on_two_jobs(browser, action):
    """Select `report` and `send_orders` in the list, and return the page after an action."""
    ids = [job("report").id, job("send_orders").id]
    return browser.post(HOME, {"action": action, "_selected_action": ids, "index": 0}, follow=True)


def address_of(page):
    """Return the address to which the last redirect has led."""
    address, _ = page.redirect_chain[-1]
    return address


def test_actions_change_the_selected_jobs(admin):
    assert "Disabled: report, send_orders" in text(act_on_two_jobs(admin, "disable"))
    assert not job("report").enabled

    assert "Enabled: report, send_orders" in text(act_on_two_jobs(admin, "enable"))


def test_an_action_queues_the_selected_jobs(admin):
    assert "Queued: report, send_orders" in text(act_on_two_jobs(admin, "run_now"))


@pytest.mark.parametrize(("pages", "runs"), [("aa", 1), ("bc", 2)], ids=["one page", "two pages"])
def test_run_now_starts_one_run_for_each_page_that_it_was_pressed_on(admin, pages, runs):
    report = job("report")
    with connect() as client:
        runs_before = len(list(client.runs.list(job=report.id)))

        for page in pages:
            admin.post(f"{HOME}{report.id}/run/", {"csrfmiddlewaretoken": page * 64})

        assert len(list(client.runs.list(job=report.id))) == runs_before + runs


def test_actions_hold_and_release_the_selected_jobs_after_a_form(admin):
    hold_form = act_on_two_jobs(admin, "hold")
    admin.post(address_of(hold_form), {"reason": "audit"})

    assert "Hold 2 jobs" in text(hold_form)
    assert text(admin.get(f"{HOME}?state=held")).count("on hold") == 2

    release_form = act_on_two_jobs(admin, "release")
    said = text(admin_forms.release(admin, address_of(release_form), "once"))

    assert "Released: report, send_orders" in said


# --- permissions ----------------------------------------------------------------------------------


def test_a_viewer_sees_a_job_without_buttons_and_cannot_save_it():
    viewer = visitor("view_job")

    said = text(viewer.get(page_of("report")))
    saved = save(viewer, "report", override_interval="05:30")

    assert "Default: every day" in said
    assert re.findall("Run now|Hold|Save", said) == []
    assert saved.status_code == 403


def test_the_permission_to_change_includes_viewing_but_that_to_run_does_not():
    assert visitor("change_job").get(page_of("report")).status_code == 200
    assert visitor("run_job").get(HOME).status_code == 403


DONE = 302
FORBIDDEN = 403


@pytest.mark.parametrize(
    ("permission", "run", "hold", "reset"),
    [
        ("run_job", DONE, FORBIDDEN, FORBIDDEN),
        ("hold_job", FORBIDDEN, DONE, FORBIDDEN),
        ("change_job", FORBIDDEN, FORBIDDEN, DONE),
    ],
)
def test_every_action_needs_its_own_permission(release_afterwards, permission, run, hold, reset):
    user = visitor("view_job", permission)

    assert user.post(page_of("report", "run")).status_code == run
    assert user.post(f"{HOME}hold/").status_code == hold
    assert user.post(page_of("report", "reset")).status_code == reset


def test_nothing_is_changed_without_a_csrf_token_or_by_get(admin):
    without_token = Client(enforce_csrf_checks=True)
    without_token.cookies = admin.cookies

    for button in (page_of("report", "run"), page_of("report", "reset")):
        assert admin.get(button).status_code == 405
        assert without_token.post(button).status_code == 403
    for form in (f"{HOME}hold/", f"{HOME}release/"):
        assert admin.get(form, follow=True).status_code == 200
        assert without_token.post(form, {"missed": "skip"}).status_code == 403

    assert "on hold" not in text(admin.get(HOME))


def test_jobs_of_other_projects_are_not_found(admin):
    with connect() as client:
        client.projects.create("other")
        command = {"kind": "command", "argv": ["true"]}
        other = client.jobs.create({"name": "theirs", "project": "other", "action": command})
        run = client.jobs.run(other)

    assert "theirs" not in text(admin.get(HOME))
    assert admin.post(f"{HOME}{other.id}/run/").status_code == 404
    assert admin.get(f"{HOME}runs/{run.id}/output/").status_code == 404
    assert admin.get(f"{HOME}runs/?job={other.id}").status_code == 404
    assert admin.get(f"{HOME}{other.id}/change/").status_code == 302  # as for any missing object


def test_only_a_job_that_left_the_code_can_be_deleted(admin):
    sessions = job("clear-sessions")
    delete_page = page_of("clear-sessions", "delete")
    assert admin.get(delete_page).status_code == 403

    # Deploy code without the job.
    with override_settings(SCHEDULED_JOBS={}):
        asyncio.run(ProjectJobs().register())
    assert "no longer in the code" in text(admin.get(f"{HOME}{sessions.id}/change/"))

    # The confirmation names another job that starts this one.
    referrer = {
        "name": "first",
        "action": {"kind": "http", "url": "https://example.com/"},
        "then": [{"job": str(sessions.id)}],
        "project": sessions.project,
    }
    with connect() as client:
        client.jobs.create(referrer)
    confirmation = text(admin.get(delete_page))
    assert "clear-sessions and its runs (still referred to by first)" in confirmation

    # Delete the other job, and then confirm.
    with connect() as client:
        client.jobs.delete("first")
    said = text(admin.post(delete_page, {"post": "yes"}, follow=True))
    assert "deleted successfully" in said
    assert "Clear" not in said


# --- overdue jobs ---------------------------------------------------------------------------------
# Work is overdue after a grace period. These tests make that period negative instead of waiting.


@pytest.fixture
def overdue_count(admin, monkeypatch):
    """Return a function that reads the list's banner. Work of the next two days is overdue."""
    monkeypatch.setattr("everbell.core.health.health.OVERDUE_US", -2 * DAY_US)
    monkeypatch.setattr("everbell.domain.health.stalls.OVERDUE_US", -2 * DAY_US)
    # The banner appears only if a runner is connected.
    monkeypatch.setattr("everbell.django.situation.runners", lambda _: ["a runner"])
    return lambda: int(re.search(r"(\d+) jobs? (is|are) overdue", text(admin.get(HOME)))[1])


def test_a_job_does_not_count_as_overdue_while_it_is_on_hold(admin, overdue_count):
    before = overdue_count()

    admin.post(f"{HOME}hold/?job={job('report').id}")
    during_hold = overdue_count()
    admin_forms.release(admin, f"{HOME}release/?job={job('report').id}", "skip")

    assert during_hold == before - 1
    assert overdue_count() == before


def test_a_job_without_a_schedule_counts_as_overdue_if_its_run_waits(admin, overdue_count):
    before = overdue_count()

    admin.post(page_of("count_async", "run"))

    assert overdue_count() == before + 1


def test_the_filter_failed_includes_an_overdue_job_without_a_failed_run(admin, monkeypatch):
    failed_list = f"{HOME}?state=failed"
    assert "Report" not in text(admin.get(failed_list))

    # For the server's health rule, work of the next 40 days becomes overdue.
    monkeypatch.setattr("everbell.core.health.health.OVERDUE_US", -40 * DAY_US)
    monkeypatch.setattr("everbell.domain.health.stalls.OVERDUE_US", -40 * DAY_US)

    assert "Report" in text(admin.get(failed_list))
    assert not job("report").failures


# --- the project's settings and Django's own commands ---------------------------------------------


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("sqlite:////tmp/no-such-everbell.db", "manage.py migrate"),
        ("postgresql://127.0.0.1:1/jobs", "127.0.0.1"),
    ],
)
def test_a_missing_or_unavailable_database_is_explained(admin, url, message):
    with override_settings(EVERBELL={"database.url": url, "project": "shop"}):
        for page in (HOME, f"{HOME}1/change/", f"{HOME}hold/"):
            response = admin.get(page)

            assert response.status_code == 503
            assert message in text(response)


def test_the_pages_work_in_a_project_without_time_zones(release_afterwards):
    with override_settings(USE_TZ=False):
        admin = visitor()
        admin.post(f"{HOME}hold/")

        assert admin.get(HOME).status_code == 200
        assert admin.get(f"{HOME}release/").status_code == 200


@pytest.mark.parametrize("words", [(), ("--all",)])
def test_the_data_of_the_project_can_be_dumped_although_jobs_have_no_table(words, capsys):
    call_command("dumpdata", *words)

    assert "auth.permission" in capsys.readouterr().out


def test_the_models_have_their_migrations():
    call_command("makemigrations", "everbell", "--check", verbosity=0)


def test_the_page_of_a_job_says_why_each_slot_counts(admin):
    body = {"name": "dated", "action": {"kind": "script", "text": "echo $EVERBELL_DATE"}}
    with connect() as client:
        job = client.jobs.create(body)
        page = text(admin.get(f"{HOME}{job.id}/change/"))
        client.jobs.delete(job)

    assert "Each slot counts, because the job names its date (misfire all, overlap queue)" in page
