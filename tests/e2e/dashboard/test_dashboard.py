"""The dashboard in a real browser, on the demo: actions, live updates and the layout.

All tests share one `everbell demo`, and keep the jobs that they add. The demo's project `demo` has
sample jobs with a history, such as `backup-database` (01:00 UTC) and `nightly-report` (02:00 UTC,
with a failed run). `visit(path)` opens a page as a person who is signed in. A phone is 390 px wide.
"""

import json
import re
from contextlib import closing
from datetime import datetime

import pytest
from playwright.sync_api import expect

from support.callers import messy
from support.effort import deep_except
from support.servers.browser import Demo, watched_pages

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(900), pytest.mark.xdist_group("dashboard")]
expect.set_options(timeout=120_000)  # other tests use the machine

IS_SEEN = "element => element.checkVisibility({ opacityProperty: true })"
PHONE = {"width": 390, "height": 844}
LAPTOP = {"width": 1366, "height": 768}


@pytest.fixture(scope="module")
def demo(browser, tmp_path_factory):
    with closing(Demo(tmp_path_factory.mktemp("demo"), browser)) as it:
        yield it


@pytest.fixture
def visit(browser, demo):
    with watched_pages(browser, demo) as open_page:
        yield open_page


def click(page, name, role="button"):
    page.get_by_role(role, name=name, exact=True).last.click()


def expect_status(page, text):
    expect(page.locator(".status")).to_contain_text(text)


def fill(page, label, text):
    page.get_by_label(label, exact=True).fill(text)


# --- actions and live updates ---------------------------------------------------------------------


def test_the_overview_leads_to_a_failed_run_and_its_retry(visit):
    page = visit()
    expect(page.get_by_role("heading", level=1)).to_contain_text("attention")

    page.get_by_role("link", name=re.compile("Failed .*sales_current")).click()
    click(page, "Retry")

    expect(page.get_by_role("log")).to_contain_text("collecting orders")
    expect(page.locator(".verdict")).to_contain_text("Failed")


def open_menu(page, job_url):
    page.goto(job_url)
    page.get_by_text("More", exact=True).last.click()


def follow(page, link):
    page.get_by_role("link", name=link, exact=True).dispatch_event("click")


def open_form(page, job_url, link):
    open_menu(page, job_url)
    follow(page, link)


def open_form_in_history(page, job_url, link):
    open_menu(page, job_url)
    click(page, "History of changes", "link")
    follow(page, link)


def button_named(page, name):
    return page.locator("dialog[open], main").get_by_role("button", name=name, exact=True)


def submit(page, name):
    """Click a button of the open form, although the page behind it may have one of that name."""
    buttons_of_forms = page.locator(".hold button, .edit button, .restore button")
    button_named(page, name).and_(buttons_of_forms).click()


def press_in_menu(page, job_url, name):
    open_menu(page, job_url)
    button_named(page, name).and_(page.locator("button")).click()


@pytest.mark.parametrize(
    "scripts", deep_except([True], among=[True, False]), ids=["with scripts", "without scripts"]
)
def test_each_action_on_a_job_works_from_its_creation_to_its_deletion(visit, scripts):
    name = f"dump-{scripts}"
    page = visit("jobs", java_script_enabled=scripts)

    # The form for a new job marks an invalid time.
    click(page, "New job", "link")
    fill(page, "Name", name)
    page.get_by_role("textbox", name="Command").fill("echo one | tr a-z A-Z")
    fill(page, "Times", "25:00")
    click(page, "Create job")
    expect(page.get_by_label("Times", exact=True)).to_have_attribute("aria-invalid", "true")

    # It previews a valid schedule, and Enter creates the job.
    page.get_by_label("Cron or words").check()
    fill(page, "Schedule", "30 4 1 1 *")
    if not scripts:  # a script would update the preview automatically
        click(page, "Preview")
    expect(page.locator(".preview")).to_contain_text("1 Jan")
    page.get_by_label("Name", exact=True).press("Enter")
    expect_status(page, f"Created {name}")
    job_url = page.url

    # Hold the job, and release it.
    open_form(page, job_url, "Hold…")
    fill(page, "Reason", "moving")
    submit(page, "Hold")
    expect_status(page, "The hold is on")

    open_form(page, job_url, "Release…")
    submit(page, "Release")
    expect_status(page, "Released the hold")

    # Edit its description.
    open_form(page, job_url, "Edit")
    page.get_by_text("More settings").click()
    fill(page, "Description", "edited")
    submit(page, "Save")
    expect_status(page, "Saved")

    # Skip its next run, and override its schedule.
    open_form(page, job_url, "Skip or move the next run…")
    submit(page, "Skip or move it")
    expect_status(page, "Skipped")

    open_form(page, job_url, "Override the schedule…")
    fill(page, "Schedule", "@yearly")
    submit(page, "Save")
    expect_status(page, "Saved the override")

    # Restore its first version, and erase the scripts of earlier versions.
    open_form_in_history(page, job_url, "Restore version 1…")
    submit(page, "Restore")
    expect_status(page, "Restored version 1")

    open_form_in_history(page, job_url, "Erase earlier scripts…")
    submit(page, "Erase for good")
    expect_status(page, "Erased")

    # A request to catch up on times before the history is refused.
    open_form(page, job_url, "Catch up on past runs…")
    fill(page, "From", "2020-01-01T00:00")
    submit(page, "Show the runs")
    expect(page.locator(".problem")).to_be_visible()

    # Run it with a variable.
    open_form(page, job_url, "Run with parameters…")
    fill(page, "Variables", "A=1")
    submit(page, "Run now")
    expect_status(page, "started")

    # Disable it, enable it, and delete it.
    press_in_menu(page, job_url, "Disable")
    expect_status(page, "disabled")

    press_in_menu(page, job_url, "Enable")
    expect_status(page, "enabled")

    open_form(page, job_url, "Delete…")
    submit(page, "Delete")
    expect_status(page, "Deleted")


def test_a_run_for_later_is_listed_with_its_job_until_it_is_cancelled(visit, demo):
    demo.cli("job", "create", "remind", "--", "true")
    page = visit("jobs/remind")

    click(page, "Run later…", "link")
    fill(page, "Run at", "tomorrow 09:00")
    click(page, "Run later")
    expect(page.locator("#future")).to_contain_text("09:00")

    page.locator("#future").get_by_role("link", name="Cancel").click()
    click(page, "Cancel the run")
    expect_status(page, "Run cancelled")
    expect(visit("jobs/remind").locator("#future")).to_have_count(0)


def test_the_keyboard_reaches_jobs_selections_and_slots(visit):
    page = visit()

    # `/` begins a search.
    page.keyboard.press("/")
    page.keyboard.type("nightly\n")
    page.wait_for_url(re.compile("search=nightly"))

    # `j` moves to the first job, and `x` selects it.
    page.keyboard.type("jx")
    expect(page.locator("output")).to_have_text("1 selected")

    # Enter opens the job. In its timeline, Home moves to the first slot.
    page.keyboard.press("Enter")
    page.locator(".large [tabindex='0']").focus()
    page.keyboard.press("Home")
    expect(page.locator(".verdict")).to_have_text("Succeeded")
    expect(page.locator(".large a").first).to_be_focused()

    # `g n` opens the nodes, where Enter drains and resumes the node.
    page.keyboard.type("gn")
    page.get_by_role("link", name="Drain").press("Enter")
    page.locator("dialog[open]").get_by_role("button", name="Drain").press("Enter")
    page.get_by_role("button", name="Drain anyway").press("Enter")  # it is the only node
    expect_status(page, "drained")
    page.get_by_role("button", name="Resume").press("Enter")
    expect_status(page, "resumed")


def test_updates_keep_typed_text_selections_and_the_order_of_rows(visit, demo):
    demo.cli("job", "create", "live-a", "--", "sh", "-c", "exit $0", "0")
    demo.cli("job", "create", "live-b", "--", "sh", "-c", "exit $0", "1")
    page = visit("jobs?search=live-")
    names = page.locator("#rows th a")
    page.get_by_label("Select live-a").check()
    page.get_by_label("Name, command or #tag").fill("half a wor")

    # The failure of `live-b` appears in its row, which stays in place.
    demo.cli("job", "run", "live-b", "--wait")
    expect(page.locator("#rows")).to_contain_text("Failed")
    expect(names).to_have_text(["live-a", "live-b"])

    # On request, the failed job moves to the top. The selection and the typed text remain.
    click(page, "Show the updates")
    expect(names).to_have_text(["live-b", "live-a"])
    expect(page.get_by_label("Select live-a")).to_be_checked()
    expect(page.get_by_label("Name, command or #tag")).to_have_value("half a wor")

    # An action still applies to the selected job.
    click(page, "Run now")
    expect_status(page, "live-a started")


SET_TAB_HIDDEN = """isHidden => {
  Object.defineProperty(document, 'hidden', { value: isHidden, configurable: true });
  document.dispatchEvent(new Event('visibilitychange'));
}"""


def test_output_is_followed_as_text_and_resumes_without_a_gap(visit, demo, tmp_path):
    # The job prints three parts. Between them, it waits for the files `1` and `2`.
    tmp_path.chmod(0o777)
    wait_for_file = f"sh -c 'until test -e {tmp_path}/$0; do sleep 0.1; done'"
    script = (
        r"printf '\033[31mone\033[0m <script>x()</script>\ntw';"
        rf" {wait_for_file} 1; printf 'o\nthree\n';"
        f" {wait_for_file} 2; echo four; sleep 600"
    )
    demo.cli("job", "create", "follow", "--", "sh", "-c", script)
    page = visit("jobs/follow")
    lines, red_text = page.locator(".log li"), page.locator(".log .a1")
    first_line = "one <script>x()</script>"

    # HTML is shown as text, a color code as a color, and half a line at once.
    click(page, "Run now")
    expect(lines).to_have_text([first_line, "tw"])
    expect(red_text).to_have_text("one")

    # The second part completes that line.
    (tmp_path / "1").touch()
    expect(lines).to_have_text([first_line, "two", "three"])

    # A hidden tab closes its stream, as a lost connection does, and then misses nothing.
    page.evaluate(SET_TAB_HIDDEN, True)
    (tmp_path / "2").touch()
    page.evaluate(SET_TAB_HIDDEN, False)
    expect(lines).to_have_text([first_line, "two", "three", "four"])

    # The page notices the end of the run.
    click(page, "Cancel…", "link")
    click(page, "Cancel the run")
    expect(page.get_by_role("button", name="Retry")).to_be_visible()


def test_times_are_in_the_browsers_zone_until_another_is_chosen(visit):
    page = visit("jobs/backup-database", timezone_id="Asia/Tokyo")

    # The first reload stores the browser's zone in a cookie, and the second one sends it.
    page.context.clear_cookies(name="everbell_zone")
    page.reload()
    page.reload()
    expect(page.locator(".slots")).to_contain_text("10:00 JST")

    # Choose UTC, and the dark theme in the same form.
    page.get_by_text("Account and display").click(force=True)
    page.get_by_label("Show times in").fill("UTC")
    page.get_by_label("Dark").check()
    click(page, "Apply")
    expect(page.locator("html")).to_have_attribute("data-theme", "dark")
    page.reload()
    expect(page.locator(".slots")).to_contain_text("01:00 UTC")


# --- layout ---------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def messy_run(demo):
    """Add jobs with long names and long errors, and return the id of a failed run."""
    return messy.add_jobs(demo.cli)


@pytest.fixture(scope="module")
def many_jobs(demo, messy_run, tmp_path_factory):
    """Add 15 hourly jobs to the messy ones."""
    action = {"kind": "command", "argv": ["true"]}
    jobs = [{"name": f"more-{it}", "schedule": "@hourly", "action": action} for it in range(15)]
    file = tmp_path_factory.mktemp("jobs") / "jobs.json"
    file.write_text(json.dumps({"jobs": jobs}))
    demo.cli("apply", "-f", str(file), "--yes")


@pytest.mark.parametrize(
    ("path", "texts"),
    [
        ("", [messy.SYNC, messy.DUMP, "No such file or directory", "Resume"]),
        ("jobs?project=default", [messy.SYNC, messy.HELD, "Release"]),
        (f"jobs/{messy.SYNC}", ["echo comparing", "No such file or directory"]),
        ("runs/{run}", ["Last success"]),
        ("runs?show=failed", [messy.SYNC]),
    ],
    ids=["overview", "jobs", "one job", "one run", "failed runs"],
)
def test_long_names_and_errors_are_not_cut_off(visit, messy_run, path, texts):
    page = visit(path.format(run=messy_run))
    for text in texts:
        expect(page.get_by_role("main")).to_contain_text(text)

    for width in (390, 1366, 1920):
        page.set_viewport_size({"width": width, "height": 860})
        assert page.evaluate(messy.CUT_OFF) == [], f"cut off at {width} px"


def test_the_menu_of_a_job_fits_a_small_phone(visit, messy_run):
    page = visit("jobs/nightly-report", viewport={"width": 360, "height": 860})

    page.locator("#more summary").click()

    expect(page.get_by_role("link", name="Skip or move the next run")).to_be_in_viewport(ratio=1)


@pytest.mark.parametrize(
    ("path", "viewport", "screens"),
    [
        pytest.param("", LAPTOP, 2, id="the overview on a laptop"),
        pytest.param("", PHONE, 3, id="the overview on a phone"),
        pytest.param("jobs/new", LAPTOP, 1, id="the form for a new job on a laptop"),
    ],
)
def test_a_page_stays_short_with_many_jobs(visit, many_jobs, path, viewport, screens):
    page = visit(path, viewport=viewport)

    bottom = page.evaluate(
        "document.querySelector('main').lastElementChild.getBoundingClientRect().bottom"
    )

    assert bottom <= screens * viewport["height"]


def test_on_a_phone_problems_and_next_runs_come_before_the_timeline(visit, many_jobs):
    page = visit(viewport=PHONE)

    problems_top, next_runs_top, totals_top, timeline_top = page.evaluate(
        "ids => ids.map(id => document.getElementById(id).getBoundingClientRect().top)",
        ["needy", "coming", "checked", "all"],
    )

    assert problems_top <= next_runs_top
    assert next_runs_top <= totals_top
    assert totals_top <= timeline_top


def test_on_a_phone_the_rows_of_the_timeline_account_for_every_job(visit, many_jobs):
    page = visit(viewport=PHONE)

    total, *rows = page.locator("#ledger tr:has(td.time:visible) th").all_inner_texts()

    # A row is either one job, or a group such as "15 jobs".
    job_count = sum(int(row.split()[0]) if row.endswith(" jobs") else 1 for row in rows)
    assert total == f"All {job_count} jobs"


COVERED_LABELS = """() => {
  const clock = document.querySelector(".now").getBoundingClientRect();
  const isCovered = label => {
    const box = label.getBoundingClientRect();
    const sharesColumns = box.left < clock.right && clock.left < box.right;
    return sharesColumns && box.top < clock.bottom && clock.top < box.bottom;
  };
  const labels = document.querySelectorAll(".axis text, .ends > span:not(.now)");
  return [...labels].filter(isCovered).map(label => label.textContent);
}"""


@pytest.mark.parametrize("path", ["?period=day", "?period=week", "jobs/nightly-report"])
def test_the_clock_covers_no_label(visit, path):
    page = visit(path)
    for width in (390, 768, 1024, 1360):
        page.set_viewport_size({"width": width, "height": 844})
        assert page.evaluate(COVERED_LABELS) == [], width


@pytest.mark.parametrize("scripts", [True, False], ids=["with scripts", "without scripts"])
def test_the_buttons_for_several_jobs_appear_with_a_selection(visit, scripts):
    page = visit("jobs", java_script_enabled=scripts)
    button = page.get_by_role("button", name="Disable", exact=True)
    expect(button).to_be_hidden()

    page.get_by_label("Select nightly-report").check()

    expect(button).to_be_visible()


def test_only_a_phone_folds_the_empty_filters_of_runs(visit):
    page = visit("runs")
    field = page.get_by_label("Printed this text")
    assert field.is_visible()

    page.set_viewport_size(PHONE)
    expect(field).to_be_hidden()

    page.get_by_text("Filter by job").click()
    expect(field).to_be_visible()


def test_a_phone_shows_six_jobs_above_the_pager(visit):
    page = visit("jobs?project=demo", viewport=PHONE)
    expect(page.locator("#groups small").first).to_be_visible()

    sixth = page.locator("#rows tr").nth(5).bounding_box()
    sixth_bottom = sixth["y"] + sixth["height"]

    assert sixth_bottom <= PHONE["height"]
    assert page.locator("#pages").bounding_box()["y"] >= sixth_bottom, "the pager covers a job"


def test_the_filters_of_runs_line_up_in_columns(visit):
    page = visit("runs?name=report")

    for width in (390, 820, 1280):
        page.set_viewport_size({"width": width, "height": 844})
        boxes = [field.bounding_box() for field in page.locator("main .field input").all()]
        left_edges = {round(box["x"]) for box in boxes}
        left_edges_in_first_line = {round(box["x"]) for box in boxes if box["y"] == boxes[0]["y"]}

        assert left_edges == left_edges_in_first_line, width
        assert page.evaluate(messy.CUT_OFF) == [], width


def test_skip_once_appears_under_the_pointer_or_the_focus(visit):
    page = visit()
    button = page.get_by_role("button", name="Skip once: nightly-report")
    name = page.locator("#ledger").get_by_role("link", name="nightly-report", exact=True)
    assert not button.evaluate(IS_SEEN)

    name.hover()
    assert button.evaluate(IS_SEEN)

    page.mouse.move(0, 0)
    name.focus()
    assert button.evaluate(IS_SEEN)

    page.keyboard.press("Tab")
    expect(button).to_be_focused()


@pytest.mark.parametrize("width", [390, 1024])
def test_a_touch_screen_asks_before_it_skips(visit, width):
    page = visit(viewport={"width": width, "height": 844}, has_touch=True, is_mobile=True)
    button = page.get_by_label("Skip a run of nightly-report")
    assert button.evaluate(IS_SEEN)

    button.tap()
    page.get_by_role("button", name="Skip or move it").tap()

    expect_status(page, "Skipped")


@pytest.mark.parametrize("path", ["", "jobs?search=nightly"])
@pytest.mark.parametrize("scripts", [True, False], ids=["with scripts", "without scripts"])
def test_the_next_heading_names_the_zone_of_its_times(visit, path, scripts):
    page = visit(path, timezone_id="Asia/Tokyo", java_script_enabled=scripts)
    cookie = {"name": "everbell_zone", "domain": "127.0.0.1", "path": "/"}
    page.context.add_cookies([cookie | {"value": "UTC"}])
    page.reload()
    heading = page.locator("thead th", has_text=re.compile("^Next"))
    start = page.locator("[data-row]", has_text="nightly-report").locator(".at")
    assert heading.inner_text() == "Next (UTC)"
    assert start.inner_text().endswith("02:00")

    # As after a first visit, or after a choice in another tab.
    page.context.add_cookies([cookie | {"value": "Asia%2FTokyo"}])
    if scripts:
        page.evaluate("everbell.refresh('now')")
    else:
        page.reload()

    expect(start).to_contain_text("11:00")
    assert heading.inner_text() == "Next (Asia/Tokyo)"
    assert page.locator("html").get_attribute("data-zone") == "Asia/Tokyo", "the clock's zone"


def test_the_legend_names_each_mark_of_the_timeline(visit):
    page = visit()
    failure_marks = page.locator("#ledger use[href='#f']")
    expect(failure_marks.first).to_be_attached()

    # `#g` is the background grid, which needs no legend.
    unexplained = page.evaluate("""() => {
      const signs = id => everbell.$$(`#${id} use`).map(sign => sign.getAttribute("href"));
      return signs("ledger").filter(sign => sign !== "#g" && !signs("legend").includes(sign));
    }""")

    assert unexplained == []
    expect(page.get_by_role("list", name="Legend")).to_be_visible()


def test_on_a_phone_a_schedule_is_nearest_to_its_own_job(visit):
    page = visit("jobs?project=demo", viewport=PHONE)
    rows = page.locator("#rows tr")

    status = rows.first.locator(".when").bounding_box()
    schedule = rows.first.locator(".schedule").bounding_box()
    next_name = rows.nth(1).locator("th > small").first.bounding_box()

    gap_above = schedule["y"] - status["y"] - status["height"]
    gap_below = next_name["y"] - schedule["y"] - schedule["height"]
    assert gap_below >= gap_above + 12


def test_a_hold_asks_for_its_end_before_retries(visit):
    page = visit("jobs")

    click(page, "Hold nightly-report", "link")

    until_top = page.get_by_role("group", name="Until").bounding_box()["y"]
    assert until_top < page.get_by_role("group", name="Retries").bounding_box()["y"]


def test_the_changes_of_the_demo_are_in_the_order_of_their_times(visit):
    page = visit("audit?cursor=20")  # the first entries, whatever other tests have added

    cells = page.locator("tbody th time").all()

    times = [datetime.fromisoformat(cell.get_attribute("datetime")) for cell in cells]
    assert (max(times) - min(times)).days > 7
    assert times == sorted(times, reverse=True)


def test_a_refresh_of_failed_work_keeps_the_owed_slots_and_their_buttons(visit):
    page = visit("failed?name=nightly-report")
    before = page.get_by_role("main").inner_text()
    assert "sales_current" in before
    assert "Retry…" in before

    page.evaluate("everbell.refresh('now')")

    assert page.get_by_role("main").inner_text() == before


def test_back_does_not_put_the_ticks_on_the_jobs_that_are_now_in_their_rows(visit, demo):
    for name in ("tick-b", "tick-c"):
        demo.cli("job", "create", name, "--", "true")
    page = visit("jobs?search=tick-")
    page.get_by_label("Select tick-b").check()
    page.goto(f"{demo.url}jobs/tick-b")
    demo.cli("job", "delete", "tick-b", "--yes")

    page.go_back()

    expect(page.get_by_label("Select tick-c")).not_to_be_checked()
    demo.cli("job", "delete", "tick-c", "--yes")


def test_ticks_survive_another_page_and_a_confirmation(visit, demo):
    for name in ("carry-a", "carry-b"):
        demo.cli("job", "create", name, "--", "true")
    page = visit("jobs?search=carry-&sort=name&offset=1")
    page.get_by_label("Select carry-b").check()

    page.get_by_role("link", name="Previous page").click()
    page.get_by_label("Select carry-a").check()
    click(page, "Disable")
    page.get_by_role("link", name="Back").click()

    expect(page.locator("[data-bulk] output")).to_have_text("2 selected")
    demo.cli("job", "delete", "carry-a", "carry-b", "--yes")


def test_a_refused_form_keeps_what_was_typed(visit, demo):
    demo.cli("job", "create", "taken", "--", "true")
    page = visit("jobs/new")
    page.get_by_role("textbox", name="Command").fill("echo typed")
    page.get_by_label("Name", exact=True).fill("taken")
    click(page, "Create job")
    page.get_by_text("Check the marked field").wait_for()
    page.get_by_label("Name", exact=True).fill("free")
    page.goto(f"{demo.url}secrets")

    page.go_back()

    expect(page.get_by_role("textbox", name="Command")).to_have_value("echo typed")
    expect(page.get_by_label("Name", exact=True)).to_have_value("free")
    demo.cli("job", "delete", "taken", "--yes")


def test_an_open_page_shows_a_replaced_start_url(visit, demo):
    demo.cli("job", "create", "rehooked", "--start-url", "--", "true")
    page = visit("jobs/rehooked")
    url = page.locator("#start-url code")
    old_url = url.inner_text()

    demo.cli("job", "edit", "rehooked", "--new-start-url")

    expect(url).not_to_have_text(old_url)
    expect(page.locator("#start-url").get_by_role("button", name="Copy")).to_be_visible()
    demo.cli("job", "delete", "rehooked", "--yes")
