"""The dashboard in a real browser, on the demo: every page and action, and live updates."""

import json
import re
from contextlib import closing
from datetime import datetime
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect

from everbell.web.table import ROUTES
from support.callers import messy
from support.processes.nodes import until
from support.servers.browser import Demo

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(900), pytest.mark.xdist_group("dashboard")]
expect.set_options(timeout=120_000)  # other tests use the machine

AXE = Path(__file__).resolve().parents[2] / "support/axe/node_modules/axe-core/axe.min.js"
FINDINGS = """async () => {
  const tags = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"];
  const found = await axe.run(document, { runOnly: tags, resultTypes: ["violations"] });
  const wide = document.documentElement.scrollWidth - document.documentElement.clientWidth;
  return found.violations.map(it => `${it.id}: ${it.nodes[0].html.slice(0, 200)}`)
    .concat(wide > 0 ? [`${wide} px too wide`] : []);
}"""
IS_SEEN = "element => element.checkVisibility({ opacityProperty: true })"
MORE = {"kind": "command", "argv": ["true"]}
LOOKS = (("light", 1360), ("dark", 390))
NOT_VISITED = {"runs/{id}/output", "switch", "password"}
"""A download, and pages that only people with several access rules, or with a password, have."""


@pytest.fixture(scope="module")
def demo(browser, tmp_path_factory):
    with closing(Demo(tmp_path_factory.mktemp("demo"), browser)) as it:
        yield it


@pytest.fixture
def visit(browser, demo):
    """Open a page. No script may fail, break the CSP, or call another site."""
    contexts, problems = [], []

    def open_page(path="", **options):
        contexts.append(browser.new_context(storage_state=demo.cookies, **options))
        page = contexts[-1].new_page()
        page.set_default_timeout(120_000)
        page.on("pageerror", lambda error: problems.append(error))
        page.on("console", lambda it: "Security Policy" in it.text and problems.append(it.text))
        page.on("request", lambda it: it.url.startswith(demo.url) or problems.append(it.url))
        page.goto(demo.url + path)
        return page

    yield open_page
    for context in contexts:
        context.close()
    assert problems == []


def click(page, name, role="button"):
    page.get_by_role(role, name=name, exact=True).last.click()


def says(page, text):
    expect(page.locator(".status")).to_contain_text(text)


def route_of(url):
    path = urlsplit(url).path.removeprefix("/ui/")
    patterns = {re.sub(r"{\w+}", "[^/]+", it.path): it.path for it in ROUTES}
    return next((it for pattern, it in patterns.items() if re.fullmatch(pattern, path)), None)


@pytest.mark.requires("axe")
def test_every_page_is_linked_accessible_and_fits_a_phone(visit, demo, tmp_path):
    (tmp_path / "token").write_text("swordfish")
    demo.cli("secret", "set", "TOKEN", "--file", str(tmp_path / "token"), "-p", "demo")
    demo.cli("limit", "set", "database", "2", "-p", "demo")
    demo.cli("person", "invite", "colleague", "--role", "viewer")
    demo.cli("agent", "add", "web1", "--label", "role=web")
    demo.cli("alert", "create", "ops", "--to", demo.url, "--on", "parked", "-p", "demo")
    demo.cli("job", "create", "elsewhere", "--external", "--every", "1h")
    demo.cli("job", "create", "long-" + "x" * 150, "--", "sleep", "600")
    demo.cli("job", "create", "hooked", "--start-url", "--every", "1s", "--once", "--", "false")
    after = ("--needs", "hooked", "--needs-wait", "1s", "--every", "2s", "--once")
    demo.cli("job", "create", "after", *after, "--", "true")
    failed = ("run", "list", "--job", "after", "--state", "failed", "-o", "name")
    gave_up = until(lambda: demo.cli(*failed).strip(), 120, "the end of the wait")
    demo.cli("job", "edit", "elsewhere", "--description", "changed")
    waiting = demo.cli("job", "run", "long-" + "x" * 150, "-o", "name").strip()
    demo.cli("hold", "project", "demo", "--reason", "maintenance")
    plan = demo.cli(
        "hold", "job", "elsewhere", "--from", "3h", "--until", "1h", "-o", "name"
    ).strip()
    page, seen, findings = visit(), set(NOT_VISITED), {}
    jobs = [f"jobs/{it}" for it in ("1", "elsewhere", "elsewhere/history", "hooked", "nightly")]
    first = ("", *jobs, f"runs/{waiting}", f"runs/{gave_up}", "none", "sign-in")
    first += ("finished/delete",)  # only linked while there are finished jobs
    first += tuple(f"selected/{it}?job=1,2" for it in ("delete", "tag", "release"))
    queue = [demo.url + path for path in first]
    try:
        for number, url in enumerate(queue):
            if number >= len(first) and route_of(url) in seen:
                continue
            seen.add(route_of(url))
            page.goto(url)
            page.evaluate(AXE.read_text())
            page.evaluate("document.querySelectorAll('main details').forEach(it => it.open = true)")
            for colors, width in LOOKS:
                page.emulate_media(color_scheme=colors)
                page.set_viewport_size({"width": width, "height": 860})
                if found := page.evaluate(FINDINGS):
                    findings[url, colors] = found
            queue += page.eval_on_selector_all("a:not(svg a)", "all => all.map(it => it.href)")
    finally:
        demo.cli("hold", "release", demo.cli("hold", "list", "-o", "name").strip(), "--missed=skip")
        demo.cli("hold", "release", plan)
        demo.cli("run", "cancel", waiting)
    assert not findings, str(findings)
    private = {it.path for it in ROUTES if "GET" in it.methods and not it.is_public}
    assert private - seen == set()


def test_the_failed_job_its_reason_and_the_button_that_repeats_it(visit):
    page = visit()
    expect(page.get_by_role("heading", level=1)).to_contain_text("attention")
    page.get_by_role("link", name=re.compile("Failed .*sales_current")).click()
    click(page, "Retry")
    expect(page.get_by_role("log")).to_contain_text("collecting orders")
    expect(page.locator(".verdict")).to_contain_text("Failed")


@pytest.mark.parametrize("scripts", [True, False], ids=["with scripts", "without scripts"])
def test_a_job_from_its_creation_to_its_deletion(visit, scripts):
    page, name = visit("jobs", java_script_enabled=scripts), f"dump-{scripts}"
    click(page, "New job", "link")
    page.get_by_label("Name", exact=True).fill(name)
    page.get_by_role("textbox", name="Command").fill("echo one | tr a-z A-Z")
    page.get_by_label("Times", exact=True).fill("25:00")
    click(page, "Create job")
    expect(page.get_by_label("Times", exact=True)).to_have_attribute("aria-invalid", "true")
    page.get_by_label("Cron or words").check()
    page.get_by_label("Schedule", exact=True).fill("30 4 1 1 *")
    if not scripts:
        click(page, "Preview")
    expect(page.locator(".preview")).to_contain_text("1 Jan")
    page.get_by_label("Name", exact=True).press("Enter")
    says(page, f"Created {name}")
    home = page.url
    for link, button, typed, said in (
        ("Hold…", "Hold", {"Reason": "moving"}, "The hold is on"),
        ("Release…", "Release", {}, "Released the hold"),
        ("Edit", "Save", {"Description": "edited"}, "Saved"),
        ("Skip or move the next run…", "Skip the run", {}, "Skipped"),
        ("Override the schedule…", "Save", {"Schedule": "@yearly"}, "Saved the override"),
        ("Restore version 1…", "Restore", {}, "Restored version 1"),
        ("Erase earlier scripts…", "Erase for good", {}, "Erased"),
        ("Catch up on past runs…", "Start the runs", {"From": "2020-01-01T00:00"}, None),
        ("Run with parameters…", "Run now", {"Variables": "A=1"}, "started"),
        (None, "Disable", {}, "disabled"),
        (None, "Enable", {}, "enabled"),
        ("Delete…", "Delete", {}, "Deleted"),
    ):
        page.goto(home)
        page.get_by_text("More", exact=True).last.click()
        if button in {"Restore", "Erase for good"}:
            click(page, "History of changes", "link")
        if link:
            page.get_by_role("link", name=link, exact=True).dispatch_event("click")
        if link == "Edit":
            page.get_by_text("More settings").click()
        for label, text in typed.items():
            page.get_by_label(label, exact=True).fill(text)
        page.locator("dialog[open], main").get_by_role("button", name=button, exact=True).and_(
            page.locator(".hold button, .edit button, .restore button" if link else "button")
        ).click()
        if said:
            says(page, said)
        else:
            expect(page.locator(".status:not(:empty), .problem")).to_be_visible()


def test_a_run_for_later_is_listed_with_its_job_until_it_is_cancelled(visit, demo):
    demo.cli("job", "create", "remind", "--", "true")
    page = visit("jobs/remind")
    click(page, "Run later…", "link")
    page.get_by_label("Run at", exact=True).fill("tomorrow 09:00")
    click(page, "Run later")
    expect(page.locator("#future")).to_contain_text("09:00")
    page.locator("#future").get_by_role("link", name="Cancel").click()
    click(page, "Cancel the run")
    says(page, "Run cancelled")
    expect(visit("jobs/remind").locator("#future")).to_have_count(0)


def test_the_keyboard_reaches_jobs_selections_and_slots(visit):
    page = visit()
    page.keyboard.press("/")
    page.keyboard.type("nightly\n")
    page.wait_for_url(re.compile("search=nightly"))
    page.keyboard.type("jx")
    expect(page.locator("output")).to_have_text("1 selected")
    page.keyboard.press("Enter")
    page.locator(".large [tabindex='0']").focus()
    page.keyboard.press("Home")
    expect(page.locator(".verdict")).to_have_text("Succeeded")
    expect(page.locator(".large a").first).to_be_focused()
    page.keyboard.type("gn")
    page.get_by_role("link", name="Drain").press("Enter")
    page.locator("dialog[open]").get_by_role("button", name="Drain").press("Enter")
    says(page, "drained")
    page.get_by_role("button", name="Resume").press("Enter")
    says(page, "resumed")


def test_updates_keep_typed_text_selections_and_the_order_of_rows(visit, demo):
    for name in ("live-a", "live-b"):
        demo.cli("job", "create", name, "--", "sh", "-c", "exit $0", str(int(name == "live-b")))
    page = visit("jobs?search=live-")
    rows = page.locator("#rows th a")
    page.get_by_label("Select live-a").check()
    page.get_by_label("Name, command or #tag").fill("half a wor")
    demo.cli("job", "run", "live-b", "--wait")
    expect(page.locator("#rows")).to_contain_text("Failed")
    expect(rows).to_have_text(["live-a", "live-b"])
    click(page, "Show the updates")
    expect(rows).to_have_text(["live-b", "live-a"])
    expect(page.get_by_label("Select live-a")).to_be_checked()
    expect(page.get_by_label("Name, command or #tag")).to_have_value("half a wor")
    click(page, "Run now")
    says(page, "live-a started")


def test_output_is_followed_as_text_and_resumes_without_a_gap(visit, demo, tmp_path):
    tmp_path.chmod(0o777)
    wait = f"until test -e {tmp_path}/$0; do sleep 0.1; done"
    script = (
        f"printf '\\033[31mone\\033[0m <script>x()</script>\\ntw'; sh -c '{wait}' 1;"
        f" printf 'o\\nthree\\n'; sh -c '{wait}' 2; echo four; sleep 600"
    )
    demo.cli("job", "create", "follow", "--", "sh", "-c", script)
    page = visit("jobs/follow")
    click(page, "Run now")
    lines, first = page.locator(".log li"), "one <script>x()</script>"
    expect(lines).to_have_text([first, "tw"])
    expect(page.locator(".log .a1")).to_have_text("one")
    (tmp_path / "1").touch()
    expect(lines).to_have_text([first, "two", "three"])
    # A hidden tab closes its stream, as a lost connection does.
    hide = "it => { Object.defineProperty(document, 'hidden', { value: it, configurable: true });"
    hide += " document.dispatchEvent(new Event('visibilitychange')); }"
    page.evaluate(hide, True)
    (tmp_path / "2").touch()
    page.evaluate(hide, False)
    expect(lines).to_have_text([first, "two", "three", "four"])
    click(page, "Cancel…", "link")
    click(page, "Cancel the run")
    expect(page.get_by_role("button", name="Retry")).to_be_visible()


def test_times_are_in_the_browsers_zone_until_another_is_chosen(visit):
    page = visit("jobs/backup-database", timezone_id="Asia/Tokyo")
    page.context.clear_cookies(name="everbell_zone")
    page.reload()
    page.reload()
    expect(page.locator(".slots")).to_contain_text("10:00 JST")
    page.get_by_text("Account and display").click(force=True)
    page.get_by_label("Show times in").fill("UTC")
    page.get_by_label("Dark").check()
    click(page, "Apply")
    expect(page.locator("html")).to_have_attribute("data-theme", "dark")
    page.reload()
    expect(page.locator(".slots")).to_contain_text("01:00 UTC")


def test_no_text_is_cut_off_with_long_names_and_errors_and_pages_stay_short(visit, demo, tmp_path):
    run, page, cut = messy.add_jobs(demo.cli), visit(), {}
    for path, wanted in (
        ("", (messy.SYNC, messy.DUMP, "No such file or directory", "Resume")),
        ("jobs?project=default", (messy.SYNC, messy.HELD, "Release")),
        (f"jobs/{messy.SYNC}", ("echo comparing", "No such file or directory")),
        (f"runs/{run}", ("Last success",)),
        ("runs?show=failed", (messy.SYNC,)),
    ):
        page.goto(demo.url + path)
        for text in wanted:
            expect(page.get_by_role("main")).to_contain_text(text)
        for width in (390, 1366, 1920):
            page.set_viewport_size({"width": width, "height": 860})
            if found := page.evaluate(messy.CUT_OFF):
                cut[path, width] = found
    assert not cut, str(cut)
    page.set_viewport_size({"width": 360, "height": 860})
    page.goto(f"{demo.url}jobs/nightly-report")
    page.locator("#more summary").click()
    expect(page.get_by_role("link", name="Skip or move the next run")).to_be_in_viewport(ratio=1)
    jobs = [{"name": f"more-{it}", "schedule": "@hourly", "action": MORE} for it in range(15)]
    (tmp_path / "jobs.json").write_text(json.dumps({"jobs": jobs}))
    demo.cli("apply", "-f", str(tmp_path / "jobs.json"), "--yes")
    for path, width, height, screens in (
        ("", 1366, 768, 2),
        ("", 390, 844, 3),
        ("jobs/new", 1366, 768, 1),
    ):
        page.set_viewport_size({"width": width, "height": height})
        page.goto(demo.url + path)
        bottom = page.evaluate(
            "document.querySelector('main').lastElementChild.getBoundingClientRect().bottom"
        )
        assert bottom <= screens * height, (path, width)
    page.set_viewport_size({"width": 390, "height": 844})
    page.goto(demo.url)
    tops = page.evaluate(
        "ids => ids.map(id => document.getElementById(id).getBoundingClientRect().top)",
        ["needy", "coming", "checked", "all"],
    )
    assert tops == sorted(tops), "on a phone, problems and next runs come before the timeline"
    everything, *names = page.locator("#ledger tr:has(td.time:visible) th").all_inner_texts()
    sizes = [int(name.split()[0]) if name.endswith(" jobs") else 1 for name in names]
    assert everything == f"All {sum(sizes)} jobs", "the rows of the timeline account for every job"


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

    page.set_viewport_size({"width": 390, "height": 844})
    expect(field).to_be_hidden()

    page.get_by_text("Filter by job").click()
    expect(field).to_be_visible()


def test_a_phone_shows_six_jobs_and_the_filters_of_runs_line_up(visit):
    page = visit("jobs?project=demo", viewport={"width": 390, "height": 844})
    expect(page.locator("#groups small").first).to_be_visible()
    sixth = page.locator("#rows tr").nth(5).bounding_box()
    sixth_bottom = sixth["y"] + sixth["height"]
    assert sixth_bottom <= 844
    assert page.locator("#pages").bounding_box()["y"] >= sixth_bottom, "the pager covers a job"

    page = visit("runs?name=report")
    for width in (390, 820, 1280):
        page.set_viewport_size({"width": width, "height": 844})
        boxes = [field.bounding_box() for field in page.locator("main .field input").all()]
        first_line = [box for box in boxes if box["y"] == boxes[0]["y"]]
        columns = {round(box["x"]) for box in first_line}
        assert {round(box["x"]) for box in boxes} == columns, width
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
    page.get_by_role("button", name="Skip the run").tap()

    says(page, "Skipped")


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
    expect(page.locator("#ledger use[href='#f']").first).to_be_attached()

    unexplained = page.evaluate("""() => {
      const signs = id => everbell.$$(`#${id} use`).map(sign => sign.getAttribute("href"));
      return signs("ledger").filter(sign => sign !== "#g" && !signs("legend").includes(sign));
    }""")

    assert unexplained == []
    expect(page.get_by_role("list", name="Legend")).to_be_visible()


def test_on_a_phone_a_schedule_is_nearest_to_its_own_job(visit):
    page = visit("jobs?project=demo", viewport={"width": 390, "height": 844})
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
    assert "1 scheduled run is not done" in before

    page.evaluate("everbell.refresh('now')")

    assert page.get_by_role("main").inner_text() == before
