"""The jobs in Django's admin, in a real browser, with a real server and a real runner."""

import subprocess
import sys
import urllib.request

import pytest
from django.core.management import call_command

from support.processes.free_ports import free_port
from support.processes.nodes import until
from support.shop import shop_in

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.timeout(480),
    pytest.mark.xdist_group("django-admin"),
]

READER = ("view_job", "run_job")
LUMINANCES = """row => {
  const canvas = new OffscreenCanvas(1, 1).getContext("2d");
  const texts = [...row.querySelectorAll("td, a, span, div")]
    .map(one => getComputedStyle(one).color);
  return [getComputedStyle(row).backgroundColor, ...texts].map(color => {
    canvas.fillStyle = color;
    canvas.fillRect(0, 0, 1, 1);
    const [r, g, b] = [...canvas.getImageData(0, 0, 1, 1).data].map(one => one / 255)
      .map(one => one <= 0.04045 ? one / 12.92 : ((one + 0.055) / 1.055) ** 2.4);
    return 0.2126 * r + 0.7152 * g + 0.0722 * b;
  });
}"""
"""Returns the luminance of a row's background, then those of its texts."""


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    """Start the shop's server and a runner; return the address of the jobs, and sessions.

    All access to the database is here: Django forbids it while Playwright runs.
    """
    from everbell.django.client import connect, runners

    with shop_in(tmp_path_factory.mktemp("shop")):
        call_command("migrate", verbosity=0)
        port = free_port()
        manage = (sys.executable, "-m", "support.shop.manage")
        # --insecure: serve static files without DEBUG.
        server = (*manage, "runserver", "--noreload", "--insecure", f"127.0.0.1:{port}")
        with (
            subprocess.Popen(server) as web,
            subprocess.Popen((*manage, "scheduled_jobs_runner")) as runner,
        ):
            try:
                with connect() as client:
                    until(lambda: runners(client), 20, "the runner")
                    failing = client.jobs.run("count_async", kwargs={"unknown": 1})
                    client.runs.wait(failing, timeout=120)
                home = f"http://127.0.0.1:{port}/admin/"
                until(lambda: urllib.request.urlopen(home).status == 200, 20, "the server")
                users = {kind: signed_in(kind) for kind in ((), READER)}
                yield f"{home}everbell/job/", users
            finally:
                web.terminate()
                runner.terminate()


@pytest.fixture
def visit(shop, browser):
    """Open the list, or the page of a job, as a superuser or as another user."""
    (address, sessions), contexts = shop, []
    root = address.partition("admin")[0]

    def open_page(name="", user=(), **options):
        context = browser.new_context(**options)
        contexts.append(context)
        context.set_default_timeout(120_000)  # other tests use the machine
        context.add_cookies([{"name": "sessionid", "value": sessions[user], "url": root}])
        page = context.new_page()
        page.goto(address)
        if name:
            page.get_by_role("link", name=name, exact=True).click()
        return page

    yield open_page
    for context in contexts:
        context.close()


def signed_in(permissions):
    """Return the session of a user."""
    from django.contrib.auth.models import Permission, User
    from django.test import Client

    name = "-".join(permissions) or "anna"
    user, _ = User.objects.get_or_create(
        username=name, defaults={"is_staff": True, "is_superuser": not permissions}
    )
    user.user_permissions.set(Permission.objects.filter(codename__in=permissions))
    client = Client()
    client.force_login(user)
    return client.cookies["sessionid"].value


def test_an_override_is_explained_while_it_is_typed_and_then_used(visit):
    page = visit("send_orders")
    preview = page.locator("#everbell-preview")
    assert "Every 10 minutes" in preview.inner_text()
    page.get_by_label("Override interval").press_sequentially("1:5")
    preview.get_by_text("can't read the interval").wait_for()
    page.get_by_label("Override interval").fill("05:30")
    preview.get_by_text("Every 5 minutes 30 seconds").wait_for()
    page.get_by_label("Override interval").press("Enter")
    row = page.get_by_role("row").filter(has_text="send_orders")
    assert "every 5 minutes 30 seconds" in row.inner_text()


def test_a_job_is_run_and_its_output_appears(visit):
    page = visit("send_orders")
    page.get_by_role("button", name="Run now").click()
    page.get_by_text("Queued: send_orders").wait_for()
    page.locator("summary").filter(has_text="sent 3 orders").first.click()
    assert page.locator("pre").first.inner_text() == "sent 3 orders\n"
    page.locator("#everbell-facts").filter(has_text="Succeeded").wait_for()


def test_a_job_is_disabled_and_enabled_with_the_actions_of_the_list(visit):
    page = visit()

    for action in ("Disable", "Enable"):
        page.get_by_role("row").filter(has_text="send_orders").get_by_role("checkbox").check()
        page.locator("select[name=action]").select_option(label=f"{action} selected jobs")
        page.locator("button[name=index]").click()

        assert f"{action}d: send_orders" in page.locator(".messagelist").first.inner_text()


def test_all_jobs_are_held_and_released_without_javascript(visit):
    page = visit(java_script_enabled=False)
    page.get_by_role("link", name="Hold all jobs").click()
    page.get_by_label("Reason").fill("new disks")
    page.get_by_role("button", name="Hold all jobs").click()
    assert "by anna: new disks" in page.locator(".messagelist").last.inner_text()
    page.get_by_role("link", name="Release").click()
    assert page.get_by_label("Catch up as after an outage").is_checked()
    page.get_by_label("Skip them").check()
    page.get_by_role("button", name="Release all jobs").click()
    page.get_by_role("link", name="Hold all jobs").wait_for()


def test_users_see_only_what_they_can_do(visit):
    page = visit("report", READER)
    page.get_by_role("button", name="Run now").wait_for()
    assert page.get_by_role("button", name="Save").count() == 0
    assert page.get_by_role("link", name="Hold").count() == 0
    assert "every day at 07:30:15 and 23:05" in page.locator("#job_form").inner_text()


def test_a_long_name_leaves_all_columns_in_sight_on_a_small_laptop(visit):
    page = visit(viewport={"width": 1280, "height": 800})
    name = "bookmarks.services.background_tasks.schedule_bookmarks_without_snapshots_task"
    page.locator("#result_list .field-job a").first.evaluate(f"link => link.text = '{name}'")
    hidden = page.locator(".results").evaluate("list => list.scrollWidth - list.clientWidth")
    assert hidden == 0


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_a_failed_job_is_readable_in_both_themes(visit, scheme):
    page = visit(color_scheme=scheme)
    assert page.locator("#result_list .everbell-failed").count() == 1
    found = page.locator("#result_list tr:has(.everbell-failed)").evaluate(LUMINANCES)
    background, *texts = (one + 0.05 for one in found)
    assert (background < 0.5) == (scheme == "dark")
    assert min(max(text / background, background / text) for text in texts) >= 4.5, "WCAG AA"
