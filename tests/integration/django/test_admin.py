"""The jobs in Django's admin, without a browser and without a runner."""

import re
from datetime import datetime
from html import unescape

import pytest
from django.core.management import call_command
from django.test import override_settings

from support.schedules.schedule_texts import ADDED
from support.shop import shop_in

HOME = "/admin/everbell/job/"


@pytest.fixture(autouse=True, scope="module")
def shop(tmp_path_factory):
    with shop_in(tmp_path_factory.mktemp("shop")) as directory:
        call_command("migrate", verbosity=0)
        yield directory


def visitor(*permissions):
    """Return the test client of a user with these permissions, or of a superuser."""
    from django.contrib.auth.models import Permission, User
    from django.test import Client

    name = "-".join(permissions) or "admin"
    user, _ = User.objects.get_or_create(username=name, is_staff=True, is_superuser=not permissions)
    user.user_permissions.set(Permission.objects.filter(codename__in=permissions))
    client = Client(enforce_csrf_checks=False)
    client.force_login(user)
    return client


def text(response):
    """Return what a page says."""
    page = response.content.decode()
    start = page.index('id="content-start"') if "content-start" in page else 0
    return " ".join(unescape(re.sub(r"<[^>]+>", " ", page[start:])).split())


def job(name):
    from everbell.django.client import connect

    with connect() as client:
        return client.jobs.get(name)


def page_of(name):
    return f"{HOME}{job(name).id}/change/"


def save(client, name, **fields):
    """Send the form of a job as a browser does; return the page after it."""
    return client.post(page_of(name), {"enabled": "on", "_continue": "1", **fields}, follow=True)


def test_the_index_links_the_jobs_and_the_list_describes_them():
    admin = visitor()
    assert HOME in admin.get("/admin/").content.decode()
    said = text(admin.get(HOME))
    assert "No runner is connected" in said
    assert "send_orders Shop: Send the orders every 10 minutes" in said
    assert "every day at 07:30:15 and 23:05 " in said


@pytest.mark.parametrize(
    ("query", "names"),
    [
        ("q=ORDER+send", ["send_orders"]),
        ("state=disabled", ["refund"]),
        ("state=failed", []),
        ("o=-1&q=re", ["report", "refund"]),
        ("o=99&p=x&q=report", ["report"]),
    ],
)
def test_the_list_is_searched_filtered_and_sorted(query, names):
    from everbell.django.client import connect

    with connect() as client:
        client.jobs.disable("refund")
    found = re.findall(r'/change/">(\w+)</a>', visitor().get(f"{HOME}?{query}").content.decode())
    assert found == names


def test_an_override_replaces_the_schedule_until_it_is_cleared():
    admin = visitor()
    said = text(save(admin, "report", override_times="02:00, 14:30:15"))
    assert "was changed successfully" in said
    assert "Default: every day at 07:30:15 and 23:05" in said
    assert "Every day at 02:00 and 14:30:15" in said
    assert job("report").override == "times 02:00, 14:30:15"
    save(admin, "report", override_interval="05:30")
    assert job("report").override == "interval 05:30"
    save(admin, "report", override_interval="05:30", notify_on_success="on")
    assert job("report").override == "interval 05:30"
    assert job("report").tags == ("mail-output",)
    save(admin, "report")
    assert job("report").override is None
    assert job("report").tags == ()


def opened_in(response):
    return unescape(re.search(r'name="opened" value="([^"]*)"', response.content.decode())[1])


@pytest.mark.parametrize("override", ADDED)
def test_an_edit_keeps_an_override_that_the_form_has_no_field_for(override):
    from everbell.django.client import connect

    admin = visitor()
    with connect() as client:
        client.jobs.change("report", {"override": override, "start_at": "2020-01-01T00:00:00Z"})
    opened = opened_in(admin.get(page_of("report")))

    save(admin, "report", opened=opened, notify_on_success="on")

    stored = job("report")
    with connect() as client:
        client.jobs.change("report", {"override": None, "start_at": None, "tags": []})
    assert stored.override == override
    assert stored.tags == ("mail-output",)


def test_an_old_page_undoes_no_change_of_an_operator():
    from everbell.django.client import connect

    admin = visitor()
    opened = opened_in(admin.get(page_of("report")))
    with connect() as client:
        client.jobs.change("report", {"enabled": False, "override": "times 05:00"})
    save(admin, "report", opened=opened, notify_on_success="on")
    stored = job("report")
    assert stored.enabled is False
    assert stored.override == "times 05:00"
    assert stored.tags == ("mail-output",)

    page = save(admin, "report", opened=opened, override_times="06:00")
    assert "the override is now “times 05:00”" in text(page)
    assert job("report").override == "times 05:00"
    save(admin, "report", opened=opened_in(page), override_times="06:00")
    assert job("report").enabled is False
    assert job("report").override == "times 06:00"
    save(admin, "report")


def test_the_preview_shows_the_next_runs_that_a_saved_override_has():
    admin = visitor()
    fields = {"override_times": "", "override_interval": "07:30"}
    preview = admin.get(f"{HOME}{job('report').id}/preview/", fields).content.decode()
    assert "Every 7 minutes 30 seconds" in preview
    first = re.search(r'datetime="([^"]+)"', preview)[1]
    save(admin, "report", **fields)
    assert job("report").next_run == datetime.fromisoformat(first)
    save(admin, "report")


@pytest.mark.parametrize(
    ("fields", "message", "times"),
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
def test_a_wrong_override_is_explained_at_its_field(fields, message, times):
    admin = visitor()
    said = text(save(admin, "report", **fields))
    assert said.count(message) == times
    assert "In use: Every day at 07:30:15 and 23:05" in said
    assert job("report").override is None
    preview = admin.get(f"{HOME}{job('report').id}/preview/", fields)
    assert text(preview).count(message) == 1


def test_a_job_is_queued_and_the_page_says_what_it_waits_for():
    admin = visitor()
    said = text(admin.post(f"{HOME}{job('refund').id}/run/", follow=True))
    assert "Queued: refund" in said
    assert "Queued runs start when a runner is connected." in said
    assert "Starts after" not in said
    assert "Then starts report send_orders" in said


def test_all_jobs_are_held_with_a_reason_and_released_with_a_choice():
    admin = visitor()
    assert "Hold all jobs" in text(admin.get(HOME))
    said = text(admin.post(f"{HOME}hold/", {"reason": "new <disks>"}, follow=True))
    assert "All jobs are on hold since" in said
    assert "by admin: new <disks>" in said
    assert "Hold all jobs" not in said
    again = admin.post(f"{HOME}hold/", {"reason": "me too"})
    assert again.status_code == 409
    assert "already" in text(again)
    assert "Choose what happens to missed runs." in text(admin.post(f"{HOME}release/"))
    assert "on hold" in text(admin.get(HOME))
    said = text(admin.post(f"{HOME}release/", {"missed": "skip"}, follow=True))
    assert "Released: all jobs" in said
    assert "on hold since" not in said


def test_a_hold_of_everything_is_released_unless_it_may_protect_other_projects():
    from everbell.django.client import connect

    admin = visitor()
    with connect() as client:
        client.projects.create("shop")
        client.holds.create("all", reason="move")
    with override_settings(EVERBELL={"project": "shop"}):
        said = text(admin.get(HOME))
        assert "move. Release" not in said
        assert "move." in said
    assert "move. Release" in text(admin.get(HOME))
    admin.post(f"{HOME}release/", {"missed": "skip"})
    assert "on hold since" not in text(admin.get(HOME))


def test_actions_change_the_selected_jobs():
    admin = visitor()
    chosen = [job(name).id for name in ("report", "send_orders")]

    def act(action):
        given = {"action": action, "_selected_action": chosen, "index": 0}
        return admin.post(HOME, given, follow=True)

    assert "Disabled: report, send_orders" in text(act("disable"))
    assert not job("report").enabled
    assert "Enabled: report, send_orders" in text(act("enable"))
    assert "Queued: report, send_orders" in text(act("run_now"))
    asked = act("hold")
    assert "Hold 2 jobs" in text(asked)
    admin.post(asked.redirect_chain[-1][0], {"reason": "audit"})
    assert text(admin.get(f"{HOME}?state=held")).count("on hold") == 2
    asked = act("release")
    said = text(admin.post(asked.redirect_chain[-1][0], {"missed": "once"}, follow=True))
    assert "Released: report, send_orders" in said


def test_every_action_needs_its_own_permission():
    number = job("report").id
    posts = {
        "run_job": f"{number}/run/",
        "hold_job": "hold/",
        "change_job": f"{number}/reset/",
    }
    viewer = visitor("view_job")
    said = text(viewer.get(page_of("report")))
    assert "Default: every day" in said
    assert not {"Run now", "Hold", "Save"} & set(re.findall("Run now|Hold|Save", said))
    assert visitor("run_job").get(HOME).status_code == 403, "running needs viewing"
    assert visitor("change_job").get(page_of("report")).status_code == 200, "as for any model"
    assert save(viewer, "report", override_interval="05:30").status_code == 403
    for own in posts:
        client = visitor("view_job", own)
        for needed, url in posts.items():
            assert client.post(HOME + url).status_code == (302 if own == needed else 403)
    visitor().post(f"{HOME}release/", {"missed": "skip"})


def test_nothing_is_changed_without_a_token_or_by_get():
    from django.test import Client

    admin, careful = visitor(), Client(enforce_csrf_checks=True)
    careful.cookies = admin.cookies
    for url in (f"{job('report').id}/run/", f"{job('report').id}/reset/"):
        assert admin.get(HOME + url).status_code == 405
        assert careful.post(HOME + url).status_code == 403
    for url in ("hold/", "release/"):
        assert admin.get(HOME + url).status_code == 200
        assert careful.post(HOME + url, {"missed": "skip"}).status_code == 403
    assert "on hold" not in text(admin.get(HOME))


def test_jobs_of_other_projects_are_not_found():
    from everbell.django.client import connect

    with connect() as client:
        client.projects.create("other")
        command = {"kind": "command", "argv": ["true"]}
        other = client.jobs.create({"name": "theirs", "project": "other", "action": command})
        run = client.jobs.run(other)
    admin = visitor()
    assert "theirs" not in text(admin.get(HOME))
    assert admin.post(f"{HOME}{other.id}/run/").status_code == 404
    assert admin.get(f"{HOME}runs/{run.id}/output/").status_code == 404
    assert admin.get(f"{HOME}runs/?job={other.id}").status_code == 404
    assert admin.get(f"{HOME}{other.id}/change/").status_code == 302


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("sqlite:////tmp/no-such-everbell.db", "manage.py migrate"),
        ("postgresql://127.0.0.1:1/jobs", "127.0.0.1"),
    ],
)
def test_a_missing_or_unavailable_database_is_explained(url, message):
    admin = visitor()
    with override_settings(EVERBELL={"database.url": url, "project": "shop"}):
        for page in (HOME, f"{HOME}1/change/", f"{HOME}hold/"):
            answer = admin.get(page)
            assert answer.status_code == 503
            assert message in text(answer)


def test_jobs_that_left_the_code_can_be_deleted():
    import asyncio

    from everbell.django.client import connect
    from everbell.django.registry import ProjectJobs

    admin, number = visitor(), job("clear-sessions").id
    assert admin.get(f"{HOME}{number}/delete/").status_code == 403
    with override_settings(SCHEDULED_JOBS={}):
        asyncio.run(ProjectJobs().register())
    assert "no longer in the code" in text(admin.get(f"{HOME}{number}/change/"))
    with connect() as client:
        action = {"kind": "http", "url": "https://example.com/"}
        client.jobs.create(
            {
                "name": "first",
                "action": action,
                "then": [{"job": str(number)}],
                "project": job("clear-sessions").project,
            }
        )
    asked = text(admin.get(f"{HOME}{number}/delete/"))
    assert "clear-sessions and its runs (still referred to by first)" in asked
    with connect() as client:
        client.jobs.delete("first")
    said = text(admin.post(f"{HOME}{number}/delete/", {"post": "yes"}, follow=True))
    assert "deleted successfully" in said
    assert "Clear" not in said


def test_overdue_jobs_are_counted_except_those_on_hold(monkeypatch):
    from everbell.django import job_pages

    monkeypatch.setattr(job_pages, "runners", lambda _: ["one"])
    monkeypatch.setattr(
        "everbell.usecases.health.status.UNSTARTED_US", -2 * 86_400 * 10**6
    )  # what runs until then

    def overdue():
        return int(re.search(r"(\d+) jobs? (is|are) overdue", text(admin.get(HOME)))[1])

    admin = visitor()
    before = overdue()
    number = job("report").id
    admin.post(f"{HOME}hold/?job={number}")
    assert overdue() == before - 1
    admin.post(f"{HOME}release/?job={number}", {"missed": "skip"})
    admin.post(f"{HOME}{job('count_async').id}/run/")
    assert overdue() == before + 1, "it has no schedule, but its run waits for a worker"


def test_the_server_decides_which_jobs_are_failing(monkeypatch):
    def failing():
        return "Report" in text(admin.get(f"{HOME}?state=failed"))

    admin = visitor()
    assert not failing()
    for module in ("core.health.health", "domain.health.stalls"):  # its next run is overdue
        monkeypatch.setattr(f"everbell.{module}.OVERDUE_US", -40 * 86_400 * 10**6)
    assert failing()
    assert not job("report").failures


def test_the_pages_work_in_a_project_without_time_zones():
    with override_settings(USE_TZ=False):
        admin = visitor()
        for page in (HOME, f"{HOME}release/"):
            assert admin.get(page).status_code == 200


@pytest.mark.parametrize("words", [(), ("--all",)])
def test_the_data_of_the_project_can_be_dumped_although_jobs_have_no_table(words, capsys):
    call_command("dumpdata", *words)
    assert "auth.permission" in capsys.readouterr().out


def test_the_models_have_their_migrations():
    call_command("makemigrations", "everbell", "--check", verbosity=0)


def test_a_nul_character_in_the_preview_is_explained():
    preview = visitor().get(f"{HOME}{job('report').id}/preview/", {"override_times": "\0"})
    assert "Null characters are not allowed" in text(preview)


def test_the_admin_and_the_command_show_the_warnings_of_a_change(capsys):
    from everbell.django.client import connect

    warning = "`report` has the schedule `* 3 * * *`"

    def cover_a_doubtful_schedule():
        with connect() as client:
            client.jobs.change("report", {"schedule": "* 3 * * *", "override_times": "05:00"})

    cover_a_doubtful_schedule()
    assert text(save(visitor(), "report")).count(warning) == 1
    cover_a_doubtful_schedule()
    call_command("scheduled_jobs", "override", "report", "--clear")
    assert capsys.readouterr().err.count(warning) == 1
    call_command("migrate", verbosity=0)
