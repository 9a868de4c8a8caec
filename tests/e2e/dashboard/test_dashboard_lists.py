"""The dashboard's lists on a phone."""

from contextlib import closing

import pytest

from support.servers.browser import Demo

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(480), pytest.mark.xdist_group("lists")]

LISTS = ("people", "alerts", "credentials", "sessions", "secrets", "limits", "projects", "nodes")
FORMS = {
    "people/new": {"name": "alexandra.richardson@example.com"},
    # No job has this tag, so the alert never sends a message.
    "alerts/new": {"name": "operations", "to": "https://hooks.test/operations", "tags": "unused"},
    "secrets/new": {"name": "WAREHOUSE_PASSWORD", "value": "only-for-this-test"},
    "limits/set": {"name": "warehouse-connections"},
}
"""What to enter so that the lists that are empty in the demo have a row."""


@pytest.fixture(scope="module")
def phone(browser, tmp_path_factory):
    """A page of 390 px that is signed in to the demo."""
    with (
        closing(Demo(tmp_path_factory.mktemp("demo"), browser)) as demo,
        browser.new_context(
            storage_state=demo.cookies, base_url=demo.url, viewport={"width": 390, "height": 844}
        ) as context,
    ):
        page = context.new_page()
        for path, fields in FORMS.items():
            page.goto(path)
            for name, text in fields.items():
                page.locator(f"main [name={name}]").fill(text)
            with page.expect_navigation():
                page.locator("main button.main").click()
        yield page


@pytest.mark.parametrize("path", LISTS)
def test_a_list_shows_its_actions_without_scrolling_sideways(phone, path):
    phone.goto(path)

    hidden_widths = phone.locator(".scroll:has(.do)").evaluate_all(
        "lists => lists.map(list => list.scrollWidth - list.clientWidth)"
    )

    assert hidden_widths == [0]
