"""In a real browser: one page of each route, and every form on those pages.

Each test has its own `everbell demo`. There is no list of pages or forms, so a new one is checked
as soon as a link leads to it. If it needs new data, add that to `support.callers.crawl.seed`.
"""

from contextlib import closing
from pathlib import Path

import pytest

from everbell.web.table import ROUTES
from support.callers.crawl import NOT_VISITED, crawl, route_of, seed
from support.callers.form_sender import FormSender
from support.servers.browser import Demo, watched_pages

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(900)]

AXE = Path(__file__).resolve().parents[2] / "support/axe/node_modules/axe-core/axe.min.js"
AXE_VIOLATIONS_AND_OVERFLOW = """async () => {
  const tags = ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa", "best-practice"];
  const found = await axe.run(document, { runOnly: tags, resultTypes: ["violations"] });
  const wide = document.documentElement.scrollWidth - document.documentElement.clientWidth;
  return found.violations.map(it => `${it.id}: ${it.nodes[0].html.slice(0, 200)}`)
    .concat(wide > 0 ? [`${wide} px too wide`] : []);
}"""
NOT_SENT = NOT_VISITED | {
    "jobs/preview",  # a script's request, which leads to no page
}


@pytest.fixture
def demo(browser, tmp_path_factory):
    with closing(Demo(tmp_path_factory.mktemp("demo"), browser)) as it:
        yield it


@pytest.fixture
def start_urls(demo, tmp_path):
    return seed(demo, tmp_path)


@pytest.fixture
def page(browser, demo):
    with watched_pages(browser, demo) as open_page:
        yield open_page()


def problems_of(page):
    """Return accessibility violations and overflow, on a light desktop and on a dark phone."""
    page.evaluate(AXE.read_text())
    page.evaluate("document.querySelectorAll('main details').forEach(it => it.open = true)")
    problems = []
    for colors, width in (("light", 1360), ("dark", 390)):
        page.emulate_media(color_scheme=colors)
        page.set_viewport_size({"width": width, "height": 860})
        found = page.evaluate(AXE_VIOLATIONS_AND_OVERFLOW)
        problems += [f"{page.url}, {colors}, {width} px: {problem}" for problem in found]
    return problems


@pytest.mark.deep
@pytest.mark.requires("axe")
def test_every_page_is_linked_accessible_and_fits_a_phone(page, start_urls):
    problems, visited_routes = [], set()

    for url in crawl(page, start_urls):
        visited_routes.add(route_of(url))
        problems += problems_of(page)

    assert problems == [], "\n".join(problems)
    private_routes = {it.path for it in ROUTES if "GET" in it.methods and not it.is_public}
    unlinked_routes = private_routes - visited_routes - NOT_VISITED
    assert unlinked_routes == set()


@pytest.mark.deep
def test_the_links_on_the_result_of_every_form_lead_to_pages_of_the_dashboard(
    page, demo, start_urls
):
    sender = FormSender(page, demo)
    for url in crawl(page, start_urls):
        sender.collect(url)

    sender.send_all()

    assert sender.problems == [], "\n".join(sender.problems)
    form_routes = {it.path for it in ROUTES if "POST" in it.methods and not it.is_public}
    unsent_routes = form_routes - sender.sent_routes - NOT_SENT
    reasons = [f"{route}: {sender.refusals.get(route, 'no button')}" for route in unsent_routes]
    assert reasons == [], "\n".join(reasons)
