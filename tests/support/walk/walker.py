"""Follows all links of a site, presses all buttons, and collects what breaks a rule.

The site is seeded, and its clock stands still. It is restored after each form. The rules are:

1. Every link and every offered button works.
2. A form that is sent twice has no second effect.
3. Sent 30 hours later, a form has the same targets, or none. It has none if a fresh page has more
   fields, because the person hasn't seen those.
4. A warning that follows a queued run was shown before.
5. The number in a link equals the rows of its list.
6. No page has the wording of the command line or the API, unless it is marked as a command.
7. Every command that a page offers is accepted by the command line, with its values.

A browser checks rule 8, that the links of each result and each dialog work with scripts too.
"""

import re
from collections import Counter, deque
from typing import NamedTuple, Protocol
from urllib.parse import parse_qsl, urlsplit

from support.walk.commands import refused_commands
from support.walk.pages import Page, has_class, text_of

LATER_US = 30 * 3_600_000_000
_FOREIGN_WORDING = re.compile(
    r"(?<!manage\.py )\beverbell [a-z]+|(?<![\w-])--[a-z]+|GET /|\?\w+=|ETag"
)
_DATE = re.compile(r"\d:\d|\b(?:Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)\b")
_NUMBER = re.compile(r"(?:^| )(\d+)(?: |$)")


class Effect(NamedTuple):
    """A change: an entry of the audit log, or a run in a new state."""

    identity: object
    target: tuple
    """What has happened to what, without ids and times that depend on the clock."""
    queues_run: bool = False


class Site(Protocol):
    """A seeded installation, with a person who is signed in."""

    start: str
    """The first page. The walk stays below it."""

    async def send(self, url, fields=None) -> Page:
        """Open a page, or with `fields`, send a form. Follow redirects."""

    async def effects(self) -> set[Effect]:
        """Return all changes so far."""

    async def restore(self, later_us=0):
        """Return to the seeded state, and set the clock to this long after it."""

    def route_of(self, url) -> str:
        """Return the pattern that serves an address."""

    def typed(self, name) -> str:
        """Return what a person types into an empty field."""

    def warnings(self, page) -> list[str]:
        """Return the warnings about the form that has led to a page."""

    def asks(self, page) -> bool:
        """Return whether a page has a question about the form that has led to it."""

    def rows(self, page) -> int | None:
        """Return how many rows a list has; None = the page isn't a list that has counted links."""


class Walk:
    """The state of one walk. `examples`: how many links or buttons of one shape it tries."""

    def __init__(self, site: Site, examples: int):
        self.site = site
        self.faults = {rule: [] for rule in range(1, 8)}
        self.opened = set()
        """The routes of the pages that were opened."""
        self.acted = set()
        """The routes of the forms that were accepted."""
        self._examples = examples
        self._met = set()
        self._shapes = Counter()
        self._pages = {}
        self._links = deque()
        self._presses = deque()

    async def run(self):
        self._seeded = await self.site.effects()
        await self._open(self.site.start, "the start")
        while self._links or self._presses:
            if self._links:
                await self._follow(*self._links.popleft())
                continue
            press, seen = self._presses.popleft()
            has_acted = self.site.route_of(press.url) in self.acted
            if self._has_room(self._shape_of(press)) or not has_acted:
                await self._press(press, seen)

    def _fault(self, rule, text):
        if text not in self.faults[rule]:
            self.faults[rule].append(text)

    def _is_new(self, shape, instance):
        """Return whether something is met for the first time."""
        is_new = (shape, instance) not in self._met
        self._met.add((shape, instance))
        return is_new

    def _has_room(self, shape):
        """Count another example of a shape, and return whether to try it."""
        self._shapes[shape] += 1
        return self._shapes[shape] <= self._examples

    # --- pages ---

    async def _open(self, url, source):
        if url not in self._pages:
            page = self._pages[url] = await self.site.send(url)
            self.opened.add(self.site.route_of(url))
            if page.status >= 400:
                self._fault(1, f"{url}, linked from {source}, answers {page.status}")
            self._read(page)
        return self._pages[url]

    def _read(self, page, seen=""):
        """Check a page of the seeded state, and queue its links and buttons."""
        self._check_wording(page)
        for link in page.links:
            if not link.url.startswith(self.site.start):
                continue
            route = self.site.route_of(link.url)
            address = urlsplit(link.url)
            # Each job and run offers other controls, so a link without a query is always followed.
            shape = (route, frozenset(dict(parse_qsl(address.query))))
            # Each of a list's filters is worth a visit, but not each of a job's times.
            instance = address.path if "{" in route else link.url
            is_example = self._is_new(shape, instance) and (not shape[1] or self._has_room(shape))
            if is_example or _count_in(link) is not None:
                self._links.append((link, page.url))
        for press in page.presses(self.site.typed):
            if self._is_new(self._shape_of(press), (urlsplit(press.url).path, _ids_in(press))):
                self._presses.append((press, f"{seen} {page.text}"))

    def _shape_of(self, press):
        chosen = frozenset(name for name, value in press.fields if value)
        return self.site.route_of(press.url), re.sub(r"\d+", "", press.label), chosen

    def _check_wording(self, page):
        def is_marked(element):
            is_typed = element.tag in {"samp", "textarea", "script"}
            return is_typed or has_class(element, "copy") or has_class(element, "command")

        text = text_of(page.root, without=is_marked)
        for found in _FOREIGN_WORDING.finditer(text):
            around = text[max(0, found.start() - 50) : found.end() + 20]
            self._fault(6, f"{self.site.route_of(page.url)}: {around}")
        for refusal in refused_commands(page):
            self._fault(7, f"{self.site.route_of(page.url)}: {refusal}")

    async def _follow(self, link, source):
        page = await self._open(link.url, source)
        count = _count_in(link)
        rows = self.site.rows(page)
        if None not in (count, rows) and count != rows:
            self._fault(5, f"`{link.text}` on {source} leads to {rows} rows at {link.url}")

    # --- forms ---

    async def _send(self, press):
        """Return the page after a press, and all effects since the seeded state."""
        page = await self.site.send(press.url, press.fields)
        return page, await self.site.effects() - self._seeded

    async def _press(self, press, seen):
        page, effects = await self._send(press)
        is_refused = page.status >= 400 and not self.site.asks(page)
        if page.status >= 500 or (is_refused and not press.has_inputs):
            self._fault(1, f"{press} answers {page.status}")
        if page.status < 400:
            self.acted.add(self.site.route_of(press.url))
        if not effects:
            # A question, a preview, an error or another form may have the next step.
            self.opened.add(self.site.route_of(page.url))
            self._read(page, seen)
            await self.site.restore()
            return

        self._check_wording(page)
        if any(effect.queues_run for effect in effects):
            for warning in self.site.warnings(page):
                if warning not in seen:
                    self._fault(4, f"{press} warns only afterwards: {warning}")

        second, all_effects = await self._send(press)
        self._check_wording(second)
        if second.status >= 500 or all_effects != effects:
            self._fault(2, f"{press}: {second.status}, {_targets(all_effects - effects)}")

        await self._follow_up(press, page)
        await self._press_later(press, effects)
        await self.site.restore()

    async def _press_later(self, press, effects):
        await self.site.restore(LATER_US)
        fresh = await self.site.send(press.source)
        same_forms = [it.names for it in fresh.presses(self.site.typed) if it.url == press.url]
        has_more_fields = bool(same_forms) and all(names - press.names for names in same_forms)
        page, later = await self._send(press)
        self._check_wording(page)
        allowed = set() if has_more_fields else _targets(effects)
        if page.status >= 500 or _targets(later) - allowed:
            self._fault(3, f"{press}: {page.status}, {_targets(later) - allowed}")

    async def _follow_up(self, press, page):
        """Try the buttons that only the result of a press has, such as Undo."""
        for offered in page.presses(self.site.typed):
            route = self.site.route_of(offered.url)
            is_waiting = any(self.site.route_of(it.url) == route for it, _ in self._presses)
            if route not in self.acted and not is_waiting and self._has_room(route):
                if (await self.site.send(offered.url, offered.fields)).status < 400:
                    self.acted.add(route)
                return


def _targets(effects):
    return {effect.target for effect in effects}


def _count_in(link):
    found = _NUMBER.search(link.text)
    return int(found[1]) if found and not _DATE.search(link.text) else None


def _ids_in(press):
    """Return the values that tell the buttons of a list's rows apart."""
    query = parse_qsl(urlsplit(press.url).query)
    return frozenset(field for field in (*query, *press.fields) if len(field[1]) < 12)
