"""Presses each button of the dashboard's forms in a real browser, and checks the results' links.

Scripts can change a page's address, and with it the target of its relative links. Only a browser
shows that. The same holds for a dialog, whose form comes from a page with another address.
"""

import re
import time
from datetime import date, timedelta
from typing import NamedTuple
from urllib.parse import parse_qs, urldefrag, urlsplit

from support.callers.crawl import route_of
from support.servers.browser import sign_in

_BUTTONS = """() => [...document.querySelectorAll("form[method=post] button")]
  .filter(button => button.type === "submit" && button.formMethod !== "dialog")"""
_LABEL = "button => button.textContent.trim()"
_ACTION = "button => new URL(button.form.getAttribute('action'), location.href).href"
_DESCRIBE = f"""() => ({_BUTTONS})()
  .map(button => [({_ACTION})(button), ({_LABEL})(button)])"""
_FILL_AND_PRESS = f"""([index, samples, otherwise]) => {{
  const button = ({_BUTTONS})()[index];
  const fields = [...button.form.elements].filter(field => field.name && field.type !== "hidden");
  for (const field of fields) {{
    const group = fields.filter(other => other.name === field.name);
    const isWanted = field.ariaInvalid || field.validity.valueMissing;
    if (!["radio", "checkbox"].includes(field.type)) {{
      const lacksName = field.name === "name" && !field.value;
      if (isWanted || lacksName) field.value = samples[field.name] ?? otherwise;
    }} else if (!group.some(box => box.checked) && (isWanted || group.length > 1)) {{
      field.checked = true;
    }}
  }}
  button.click();
}}"""
_DIALOGS = """() => [...document.querySelectorAll("a[data-dialog]")].map(link => link.href)"""
_LINKS = """part => [...(part ?? document).querySelectorAll("a[href]:not([href^='#'])")]
  .map(link => link.href.baseVal ? new URL(link.href.baseVal, location.href).href : link.href)"""
_LINKS_IN_DIALOG = f"""async url => {{
  [...document.querySelectorAll("a[data-dialog]")].find(link => link.href === url).click();
  let dialog;
  while (!(dialog = document.querySelector("dialog[open]")))
    await new Promise(resolve => setTimeout(resolve, 5));
  const links = ({_LINKS})(dialog);
  dialog.remove();
  return links;
}}"""
_STATUSES = "urls => Promise.all(urls.map(async url => (await fetch(url)).status))"
_WITHOUT_UPDATES = "window.EventSource = class extends EventTarget { close() {} };"
"""An update could reload a page, or replace a button, while it is being checked."""
_SAMPLES = {
    "at": "tomorrow 09:00",
    "from": f"{date.today() - timedelta(days=2)}T00:00",
    "text": "0 3 * * * true",
}
"""Text for the fields that refuse a plain word."""
_MOST_STEPS = 6
_ENDS_SOMETHING = re.compile("cancel|delete|disable|release|remove|revoke", re.IGNORECASE)


class Button(NamedTuple):
    page_url: str
    action: str
    label: str

    @property
    def kind(self):
        return route_of(self.action), self.label

    @property
    def ends_something(self):
        return bool(_ENDS_SOMETHING.search(" ".join(self.kind)))


class FormSender:
    """Collects one button for each route and label, and then presses them all."""

    def __init__(self, page, demo):
        self.problems = []
        self.sent_routes = set()
        self.refusals = {}  # for each route, the text of the last page that refused its form
        self._page = page
        self._demo = demo
        self._buttons = {}
        self._checked_links = set()
        self._opened_dialogs = set()
        self._presses = 0
        self._samples = _SAMPLES | {"to": demo.url}
        page.add_init_script(_WITHOUT_UPDATES)

    def collect(self, url):
        """Remember the buttons of the open page, which is at `url`, and check its dialogs."""
        for button in self._shown(url):
            self._buttons.setdefault(button.kind, button)
        for dialog_url in self._page.evaluate(_DIALOGS):
            # The link that skips a run can expire before the click.
            is_lasting = "slot" not in parse_qs(urlsplit(dialog_url).query)
            if is_lasting and route_of(dialog_url) not in self._opened_dialogs:
                self._opened_dialogs.add(route_of(dialog_url))
                links = self._page.evaluate(_LINKS_IN_DIALOG, dialog_url)
                self._check_links(links, f"in the dialog {dialog_url} on {url}")

    def send_all(self):
        """Press the buttons. Those that end something come last, because others may need it."""
        for button in sorted(self._buttons.values(), key=lambda it: it.ends_something):
            self._page.goto(button.page_url)
            if route_of(self._page.url) != route_of(button.page_url):  # a form ended the session
                sign_in(self._page, re.search(r"http\S+", self._demo.cli("open"))[0])
                self._page.goto(button.page_url)
            self._send(button)

    def _shown(self, url):
        return [Button(url, *it) for it in self._page.evaluate(_DESCRIBE)]

    def _send(self, button):
        """Press a button, and then those that its result asks for or is the first to show."""
        for _ in range(_MOST_STEPS):
            kinds = [it.kind for it in self._shown(button.page_url)]
            if button.kind not in kinds:  # an earlier form has done its work
                return
            is_accepted = self._press(kinds.index(button.kind)) < 400
            place = f"after `{button.label}` on {button.page_url}"
            self._check_links(self._page.evaluate(_LINKS), place)
            # Which of the demo's work can be retried depends on the moment.
            if is_accepted or "Nothing was retried" in self._page.inner_text("body"):
                self.sent_routes.add(route_of(button.action))
            else:
                self.refusals[route_of(button.action)] = self._page.inner_text("main")
            new = [it for it in self._shown(self._page.url) if it.kind not in self._buttons]
            if new:
                button = self._buttons[new[0].kind] = new[0]
            elif is_accepted or not self._page.locator("[aria-invalid]").count():
                return

    def _press(self, index):
        """Return the status of the response to the form, once the next page has run its scripts."""
        self._presses += 1
        with (
            self._page.expect_event("load"),
            self._page.expect_response(lambda it: it.request.is_navigation_request()) as response,
        ):
            self._page.evaluate(_FILL_AND_PRESS, [index, self._samples, f"sample{self._presses}"])
        return response.value.status

    def _check_links(self, hrefs, place):
        urls = {urldefrag(href).url for href in hrefs} - self._checked_links
        self._checked_links |= urls
        inside = [url for url in urls if url.startswith(self._demo.url)]
        self.problems += [f"{place}: {url} leaves the dashboard" for url in urls.difference(inside)]
        for url, status in zip(inside, self._page.evaluate(_STATUSES, inside), strict=True):
            if status >= 400 and not _has_expired(url):
                self.problems.append(f"{place}: {url} answers {status}")


def _has_expired(url):
    """Return whether a link skips a run whose time has come meanwhile."""
    slots_us = parse_qs(urlsplit(url).query).get("slot", [])
    return route_of(url) == "jobs/{id}/skip" and any(int(it) / 1e6 < time.time() for it in slots_us)
