"""Users with a key or a password. They remember every URL of a job that they have seen."""

import re
from http.cookies import SimpleCookie
from urllib.parse import urlencode, urljoin

from support.callers.asgi import AsgiClient
from support.life.checker.record import MARKER, Seen, User, Violation

ROLES = {
    "viewer": ["read"],
    "operator": ["read", "run", "write"],
    "developer": ["read", "run", "write", "exec"],
    "admin": ["admin"],
}
PASSWORD = "four quite unrelated words"
_URL = re.compile(r"/(?:ping|start)/[\w.-]{20,}")


class Client:
    """A user. ``key`` None = a person, who has only the dashboard.

    ``urls``: the rights with which they saw each URL, at most.
    """

    def __init__(self, world, name, role, project=None):
        self.world = world
        self.name = name
        self.role = role
        self.project = project
        self.usual_role = role
        self.id = 0
        self.key = None
        self.is_removed = False
        self.cookies = {}
        self.urls = {}

    @property
    def user(self):
        level = 0 if self.role in {"viewer", "operator"} else 1 if self.project else 2
        return User(self.name, level, self.role != "viewer", self.project)

    async def get(self, path):
        answer = await self.api("GET", path)
        assert answer.status == 200, f"GET {path}: {answer.text}"
        return answer

    async def api(self, method, path, body=None):
        headers = {"authorization": f"Bearer {':'.join(self.key)}"}
        return await self.send(method, path, body, headers=headers)

    async def page(self, path):
        """Open a page of the dashboard, after signing in if that is needed."""
        answer = await self._browse("GET", f"/ui/{path}")
        if "sign-in" in answer.headers.get("location", "") and await self.sign_in():
            answer = await self._browse("GET", f"/ui/{path}")
        return answer

    async def form(self, path, fields, *, token=None):
        """Send a form, and open the page that follows. Return the response to the form."""
        fields = {"csrf": token or (await self.page("form-token")).text, **fields}
        answer = await self._browse("POST", f"/ui/{path}", urlencode(fields, doseq=True))
        # This user hasn't opened the form. It comes back with what it shows, and then any question.
        for name in ("shown", "accepted"):
            asked = re.search(rf'name="{name}" value="([^"]+)"', answer.text)
            if answer.status >= 400 and asked:
                fields[name] = asked[1]
                answer = await self._browse("POST", f"/ui/{path}", urlencode(fields, doseq=True))
        if answer.status == 303 and self.role != "admin":
            await self._browse("GET", urljoin(f"/ui/{path}", answer.headers["location"]))
        return answer

    async def public_form(self, path, fields):
        page = await self._browse("GET", f"/ui/{path}")
        token = re.search(r'name="csrf" value="(\w+)"', page.text)
        answer = await self.form(path, fields, token=token[1] if token else "-")
        if answer.status == 303:
            self.world.used.add(f"POST /ui/{path.partition('?')[0]}")
        return answer.status == 303

    async def sign_in(self):
        with_password = {"name": self.name, "password": PASSWORD}
        fields = dict(zip(("key", "secret"), self.key, strict=True)) if self.key else with_password
        return await self.public_form("sign-in", fields)

    async def accept(self, invitation):
        """Choose the password with the link in a response."""
        link = re.search(r"welcome\?link=[\w.%-]+", invitation)[0]
        await self.public_form(link, {"password": PASSWORD, "again": PASSWORD})

    async def _browse(self, method, path, form=""):
        cookie = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        headers = {"cookie": cookie, "accept": "text/html"}
        return await self.send(method, path, headers=headers, chunks=[form.encode()])

    async def send(self, method, path, body=None, **rest):
        """Send a request to a node, and record the markers in its response."""
        world = self.world
        node = self.world.front()
        jar = SimpleCookie()

        async def app(scope, receive, send):
            async def keep(message):
                for name, value in message.get("headers", ()):
                    if name == b"set-cookie":
                        jar.load(value.decode())
                await send(message)

            await node.app(scope, receive, keep)

        answer = await node.answer(AsgiClient(app).request(method, path, body, **rest))
        self.cookies |= {name: value.value for name, value in jar.items()}
        request = f"{method} {path}"
        user = self.user
        text = answer.body.decode(errors="replace")
        if answer.status >= 500 and not path.startswith("/readyz"):
            detail = f"{request}: {text[:300]}"
            world.record.errors.append(Violation(world.now(), "server error", detail))
        markers = frozenset(MARKER.findall(text)) - set(MARKER.findall(path))
        world.record.seen.append(Seen(world.now(), user, request, markers))
        for url in _URL.findall(text):
            self.urls[url] = max(self.urls.get(url, user), user, key=lambda user: user.level)
        return answer
