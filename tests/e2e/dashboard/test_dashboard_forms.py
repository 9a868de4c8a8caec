"""In a real browser: a flood of output, and forms that keep what was typed."""

import json
import re
from contextlib import closing

import pytest
from playwright.sync_api import expect

from support.servers.browser import Demo, sign_in

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(900), pytest.mark.xdist_group("dashboard")]
expect.set_options(timeout=120_000)  # other tests use the machine


@pytest.fixture(scope="module")
def demo(browser, tmp_path_factory):
    with closing(Demo(tmp_path_factory.mktemp("demo"), browser)) as it:
        yield it


@pytest.fixture
def page(browser, demo):
    with browser.new_context(storage_state=demo.cookies) as context:
        page, errors = context.new_page(), []
        page.set_default_timeout(120_000)
        page.on("pageerror", lambda error: errors.append(error))
        yield page
        assert errors == []


def test_a_flood_of_output_keeps_the_last_lines_with_their_numbers(page, demo, tmp_path):
    tmp_path.chmod(0o777)
    script = f"until test -e {tmp_path}/go; do sleep 0.1; done; seq 20000"
    demo.cli("job", "create", "flood", "--", "sh", "-c", script)
    page.goto(demo.url + "runs/" + demo.cli("job", "run", "flood", "-o", "name").strip())
    (tmp_path / "go").touch()
    lines = page.locator(".log li")
    expect(lines.last).to_have_text("20000")
    assert lines.count() <= 1000
    assert lines.first.text_content() == page.locator(".log ol").get_attribute("start")


def test_a_warning_outlasts_updates_and_the_confirmation(page, demo):
    demo.cli("job", "create", "twice", "--", "sh", "-c", 'true && echo "$1"')
    run_id = demo.cli("job", "run", "twice", "-o", "name", "--arg=read", "--arg=unread").strip()
    page.clock.install()
    page.goto(f"{demo.url}runs/{run_id}")

    page.get_by_role("button", name="Repeat the work").click()
    page.get_by_role("button", name="anyway").click()
    expect(page.locator(".verdict")).to_contain_text("Succeeded as a retry")
    page.clock.fast_forward("01:00")
    expect(page.locator(".status")).to_be_empty()
    expect(page.get_by_role("alert")).to_contain_text("has no effect")

    with page.expect_navigation():  # an update reloads a page that has lost a region
        page.evaluate("document.querySelector('#state').id = 'gone'; void everbell.refresh('now')")
    expect(page.get_by_role("alert")).to_contain_text("has no effect")


def test_a_form_outlasts_a_reload_and_its_session_but_stores_no_secret(page, demo):
    demo.cli("job", "create", "typed", "--", "true")
    page.goto(demo.url + "jobs/typed/edit")
    page.get_by_text("More settings").click()
    page.get_by_label("Description").fill("mine")
    demo.cli("job", "edit", "typed", "--timeout", "7m")
    page.reload()
    expect(page.get_by_label("Description")).to_have_value("mine")
    page.get_by_text("User and variables").click()
    page.get_by_label("Variables", exact=True).fill("PASS=swordfish")
    assert "swordfish" not in page.evaluate("JSON.stringify([sessionStorage, localStorage])")
    page.context.clear_cookies()
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_role("alert")).to_contain_text("your session has ended")
    with page.context.new_page() as other:
        sign_in(other, re.search(r"http\S+", demo.cli("open"))[0])
    page.wait_for_timeout(1500)  # a second click before that counts as a double click
    page.get_by_role("button", name="Save").click()
    expect(page.locator(".status")).to_contain_text("Saved typed")
    job = json.loads(demo.cli("job", "get", "typed", "--json"))["data"]
    assert job["description"] == "mine"
    assert job["timeout"] == 420
    assert job["action"]["env"] == {"PASS": "swordfish"}
    assert page.evaluate("sessionStorage.length") == 0


def test_done_after_a_new_key_leads_to_the_list_of_keys(page, demo):
    page.goto(demo.url + "credentials")
    page.get_by_role("link", name="New API key").click()
    page.get_by_label("Name", exact=True).fill("shown-once")
    page.get_by_role("button", name="Create").click()
    page.wait_for_url("**/credentials")
    page.get_by_text("Copy the secret now").wait_for()

    page.get_by_role("link", name="Done").click()

    expect(page.get_by_role("row", name="shown-once")).to_have_count(1)


def test_skip_to_content_stays_on_the_page_with_a_new_secret(page, demo):
    page.goto(demo.url + "credentials/new")
    page.get_by_role("button", name="Create").click()
    page.wait_for_url("**/credentials")

    page.get_by_role("link", name="Skip to content").press("Enter")

    page.wait_for_url("**#main")
    assert page.get_by_text("Copy the secret now").is_visible()


def test_a_reload_creates_no_second_key(page, demo):
    page.goto(demo.url + "credentials")
    page.get_by_role("link", name="New API key").click()
    page.get_by_label("Name", exact=True).fill("only-once")
    page.get_by_role("button", name="Create").click()
    page.get_by_text("Copy the secret now").wait_for()
    page.wait_for_url("**/credentials")
    page.reload()
    expect(page.get_by_role("row", name="only-once")).to_have_count(1)


def test_enter_on_a_checkbox_of_the_list_runs_no_job(page, demo):
    page.goto(demo.url + "jobs")
    requests = []
    page.on("request", lambda request: requests.append(request))
    box = page.get_by_label("Select send-invoices")
    box.check()
    box.press("Enter")
    page.get_by_role("button", name="Disable").click()
    expect(page.locator(".status")).to_have_text("send-invoices disabled.")
    assert [request.method for request in requests].count("POST") == 1


def test_the_menu_suggests_time_zones_on_the_list_of_jobs(page, demo):
    page.goto(demo.url + "jobs")
    page.locator(".who").click()
    zone = page.get_by_label("Show times in")
    zone.focus()
    assert zone.evaluate("input => input.list?.options[0].value") == "UTC"


def test_the_box_of_a_table_ticks_only_its_own_rows(page, demo):
    demo.cli("job", "create", "quince", "--", "true")
    demo.cli("job", "create", "harvest", "--", "echo", "quince")
    page.goto(demo.url + "jobs?search=quince")

    page.get_by_label("Select all on this page").check()

    expect(page.get_by_label("Select quince")).to_be_checked()
    assert not page.get_by_label("Select harvest").is_checked()
