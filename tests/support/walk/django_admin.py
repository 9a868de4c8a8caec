"""The jobs in Django's admin as a site for the walk, in the project `support.shop`.

Django's modules are imported inside functions, after Django has been set up.
"""

import asyncio
import copy
import re
import shutil
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from unittest.mock import patch
from urllib.parse import urlencode, urljoin, urlsplit

from asgiref.sync import sync_to_async
from django.db import connections
from django.test import Client
from django.urls import resolve

from everbell.domain.times import US
from everbell.system import SystemClock
from support.walk.dashboard import effects_in
from support.walk.pages import Link, Page, has_class, text_of
from support.walk.walker import Effect

_FORM = "application/x-www-form-urlencoded"
_SELECTED = "_selected_action"
_TYPED = {"reason": "new disks", "override_times": "02:00, 14:30"}
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class SqliteFiles:
    """The project's database and Everbell's, which is beside it."""

    def __init__(self, directory):
        self._live = directory
        self._kept = directory / "kept"

    def settings(self):
        return {}

    def keep(self):
        self._kept.mkdir()
        for file in self._live.glob("*.sqlite3*"):
            shutil.copy(file, self._kept)

    def restore(self):
        for file in self._live.glob("*.sqlite3*"):
            file.unlink()
        shutil.copytree(self._kept, self._live, dirs_exist_ok=True)


class PostgresDatabase:
    """The project's database, which has Everbell's tables too."""

    def __init__(self, server):
        self._server = server
        self._live = server.new_database()

    def settings(self):
        address = {"HOST": "127.0.0.1", "PORT": self._server.port, "USER": "postgres"}
        return {"ENGINE": "django.db.backends.postgresql", "NAME": self._live, **address}

    def keep(self):
        self._kept = self._server.new_database(self._live)

    def restore(self):
        self._server.sql(f"DROP DATABASE {self._live} WITH (FORCE)")
        self._server.sql(f"CREATE DATABASE {self._live} TEMPLATE {self._kept}")


class AdminPage(Page):
    """A page whose list has a menu of actions, and whose script fetches a preview."""

    def __init__(self, url, status, html):
        # A browser drops the page's query for the link `?`, but `urljoin` keeps it.
        super().__init__(url, status, html.replace('href="?"', f'href="{urlsplit(url).path}"'))

    @property
    def links(self):
        fetched = self.all("div", lambda it: "data-url" in it.attrib)
        return [
            *super().links,
            *(Link("", urljoin(self.url, it.get("data-url"))) for it in fetched),
        ]

    def presses(self, typed):
        for press in super().presses(typed):
            if "accepted" in press.names:
                # A question can't be opened again: its address has the form that has led to it.
                yield press._replace(source="/admin/", label=f"{press.label} at {self.url}")
            elif "action" not in press.names:
                yield press
            elif _SELECTED in dict(press.fields):
                yield from self._actions(press)

    def _actions(self, all_ticked):
        """Yield each action of the menu, for all jobs and for each one."""
        ticks = [field for field in all_ticked.fields if field[0] == _SELECTED]
        others = [field for field in all_ticked.fields if field[0] not in {_SELECTED, "action"}]
        for option in self.all("option", lambda it: it.get("value")):
            for chosen in (ticks, *([tick] for tick in ticks)):
                fields = (*others, ("action", option.get("value")), *chosen)
                label = f"{text_of(option)}: {chosen[0][1] if len(chosen) == 1 else 'all'}"
                yield all_ticked._replace(label=label, fields=fields, has_inputs=False)


class DjangoAdmin:
    """See `walker.Site`. Django refuses to work in an event loop, so it gets a thread."""

    start = "/admin/everbell/job/"

    def __init__(self, databases):
        self._databases = databases
        self._browser = Client(enforce_csrf_checks=True, raise_request_exception=False)
        self._is_changed = False
        self.now_us = round(datetime(2026, 2, 2, 9, 1, tzinfo=UTC).timestamp()) * US
        self.texts = {}
        """The address at which each text of a page was first seen."""

    @contextmanager
    def running(self):
        """Point the project at the databases, and stop its clocks at `now_us`."""
        with ExitStack() as stack:
            stack.enter_context(patch.object(SystemClock, "now_us", lambda _: self.now_us))
            stack.enter_context(patch("django.utils.timezone.now", self._now))
            stack.enter_context(patch.dict(connections.settings["default"]))
            stack.callback(_forget_connection)
            _forget_connection()
            connections.settings["default"].update(self._databases.settings())
            yield self

    def _now(self):
        return _EPOCH + timedelta(microseconds=self.now_us)

    def keep(self, user):
        """End the seed, and sign a user in."""
        self._browser.force_login(user)
        self._browser.get(self.start)  # sets the cookie against CSRF
        self._cookies = copy.deepcopy(self._browser.cookies)
        self._seeded_us = self.now_us
        self._requests = _request_ids()
        _forget_connection()
        self._databases.keep()

    @sync_to_async
    def restore(self, later_us=0):
        if self._is_changed:
            self._databases.restore()
        self._is_changed = False
        self.now_us = self._seeded_us + later_us
        self._browser.cookies = copy.deepcopy(self._cookies)

    @sync_to_async
    def send(self, url, fields=None):
        self.now_us += 1000
        if fields is None:
            response = self._browser.get(url)
        else:
            self._is_changed = True
            response = self._browser.post(url, urlencode(fields), _FORM)
        while response.status_code == 302:
            url = urljoin(url, response["location"])
            response = self._browser.get(url)
        _forget_connection()
        is_html = "html" in response["content-type"]
        page = AdminPage(url, response.status_code, response.text if is_html else "")
        self.texts.setdefault(page.text, url)
        return page

    @sync_to_async
    def effects(self):
        withdrawn = {Effect(it, ("withdrawn", it)) for it in self._requests - _request_ids()}
        stored = asyncio.run(_stored_effects())
        _forget_connection()
        return stored | withdrawn

    def route_of(self, url):
        return _route(resolve(urlsplit(url).path).route.removeprefix(self.start[1:]))

    def typed(self, name):
        return _TYPED.get(name, "")

    def warnings(self, page):
        lists = page.all("ul", lambda it: it.get("class") == "messagelist")
        return [text_of(it) for lines in lists for it in lines if has_class(it, "warning")]

    def asks(self, page):
        return bool(page.all("input", lambda it: it.get("name") == "accepted"))

    def rows(self, page):
        if self.route_of(page.url) not in {"", "runs/", "waiting/"}:
            return None
        tables = page.all("table", lambda it: it.get("id") == "result_list" or _lists_runs(it))
        rows = [row for table in tables for body in table.iter("tbody") for row in body.iter("tr")]
        return sum(row.find("td[@colspan]") is None for row in rows)


def _lists_runs(table):
    return has_class(table, "everbell-runs")


def _forget_connection():
    """Close this thread's connection, so that the next one follows the settings and the files."""
    connections["default"].close()
    del connections["default"]


def _request_ids():
    from everbell.django.models import RequestedRun

    return set(RequestedRun.objects.values_list("id", flat=True))


async def _stored_effects():
    from everbell.django.client import services

    async with services(changes=False) as opened:
        return await effects_in(opened.store)


def _route(pattern):
    return re.sub(r"<\w+:(\w+)>", r"{\1}", pattern)


def routes():
    """Return the URL patterns of the jobs in the admin, as `DjangoAdmin.route_of` writes them."""
    from django.contrib import admin

    from everbell.django.models import Job

    return {_route(str(url.pattern)) for url in admin.site.get_model_admin(Job).get_urls()}
