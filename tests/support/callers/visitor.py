"""A browser without scripts for the dashboard in this process: cookies, links and forms."""

import posixpath
import re
from html.parser import HTMLParser
from http.cookies import SimpleCookie
from urllib.parse import urlencode, urljoin

from everbell.usecases.context import LOCAL
from everbell.usecases.rights import sessions
from support.callers.asgi import AsgiClient


class Shown(HTMLParser):
    """A page: its text, its links, and the fields that each form would send."""

    def __init__(self, url, answer):
        super().__init__()
        self.url, self.status, self.headers = url, answer.status, answer.headers
        self.html, self.links, self.forms, self.invalid = answer.text, {}, [], []
        self._texts, self._open = [], None
        self.feed(self.html)
        self.text = re.sub(r"\s+", " ", "".join(self._texts))

    def handle_starttag(self, tag, attrs):
        it = dict(attrs)
        self._texts.append("" if tag in {"a", "b", "code", "span", "time"} else " ")
        if "aria-invalid" in it:
            self.invalid.append(it["name"])
        if tag == "form":
            self.forms.append({"action": it.get("action"), "fields": [], "buttons": {}})
        elif tag == "input" and (it.get("type") not in {"radio", "checkbox"} or "checked" in it):
            one_line = re.sub("[\r\n]", "", it.get("value", ""))  # as browsers do
            self.forms[-1]["fields"].append([it.get("name"), one_line])
        elif tag in {"select", "textarea"}:
            self.forms[-1]["fields"].append([it["name"], None])
        elif tag == "option" and ("selected" in it or self.forms[-1]["fields"][-1][1] is None):
            self.forms[-1]["fields"][-1][1] = it["value"]
        if tag in {"a", "button", "textarea"}:
            self._open = (tag, it, len(self._texts))

    def handle_data(self, data):
        self._texts.append(data)

    def handle_endtag(self, tag):
        if self._open and self._open[0] == tag:
            _, it, start = self._open
            text, self._open = "".join(self._texts[start:]), None
            label = it.get("aria-label") or " ".join(text.split())
            if tag == "a":
                self.links.setdefault(label, urljoin(self.url, it["href"]))
            elif tag == "textarea":
                self.forms[-1]["fields"][-1][1] = re.sub("\r\n?", "\n", text.removeprefix("\n"))
            else:
                self.forms[-1]["buttons"][label] = [it.get("name"), it.get("value")]


class Visitor:
    """Follows redirects, and keeps cookies."""

    def __init__(self, app):
        self.client, self.cookies, self.page = AsgiClient(app), {}, None

    async def send(self, method, url, fields=(), headers=None):
        self.page = Shown(*await self.fetch(method, url, fields, headers))
        return self.page

    async def fetch(self, method, url, fields=(), headers=None):
        """Return the address and the response after all redirects."""
        cookie = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        jar = SimpleCookie()

        async def app(scope, receive, send):
            async def keep(message):
                for name, value in message.get("headers", ()):
                    if name == b"set-cookie":
                        jar.load(value.decode())
                await send(message)

            await self.client.app(scope, receive, keep)

        answer = await AsgiClient(app).request(
            method,
            url.partition("#")[0],
            headers={"cookie": cookie, "accept": "text/html", **(headers or {})},
            chunks=[urlencode(fields).encode()],
        )
        self.cookies |= {name: it.value for name, it in jar.items()}
        if answer.status == 303:
            return await self.fetch("GET", urljoin(url, answer.headers["location"]))
        return url, answer

    async def open(self, path="", **more):
        return await self.send("GET", posixpath.join("/ui/", path), **more)

    async def click(self, link):
        return await self.send("GET", self.page.links[link])

    async def press(self, button, **typed):
        """Send the form that has a button, with some fields changed; a list is several values."""
        form = next(it for it in self.page.forms if button in it["buttons"])
        fields = [it for it in (*form["fields"], form["buttons"][button]) if it[0] not in typed]
        for name, value in typed.items():
            fields += [[name, one] for one in (value if isinstance(value, list) else [value])]
        url = urljoin(self.page.url, form["action"])
        return await self.send("POST", url, [(name, value) for name, value in fields if name])

    async def post(self, **fields):
        """Send fields to the address of the page, even if it shows no form for them."""
        token = re.search(r'name="csrf" value="([^"]+)"', self.page.html)[1]
        return await self.send("POST", self.page.url, {"csrf": token, **fields})

    async def sign_in(self, services, actor=LOCAL):
        await self.open(f"sign-in?link={await sessions.create_link(services, actor)}")
        await self.press("Sign in")
        return self
