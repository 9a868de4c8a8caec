"""A mock OAuth provider, and a receiver that checks its tokens, beside a node in virtual time."""

import asyncio
import base64
from collections import defaultdict
from urllib.parse import unquote

from aiohttp import web

from everbell.domain.jobs.actions import HttpAction, OAuth
from everbell.usecases import secrets
from everbell.usecases.context import LOCAL
from support.eventually import eventually
from support.virtual.receivers import run_with_receivers
from support.virtual.scenarios import as_test

PROVIDER = 8101
RECEIVER = 8102
SECRET = 'a+b/c=d:e%f&g"h\\i j'
"""It has every character that a login must encode."""


def client(**fields):
    """Return the OAuth client that the provider knows, with changed fields."""
    usual = {"token_url": f"http://127.0.0.1:{PROVIDER}/token", "client_id": "cron"}
    return OAuth(**usual | {"client_secret": "${secret.CLIENT}"} | fields)


def protected(path="work", **fields):
    """Return a callback with that client. ``OAuthSite`` describes the special paths."""
    return HttpAction(url=f"http://127.0.0.1:{RECEIVER}/{path}", **{"oauth": client()} | fields)


class OAuthSite:
    """The receiver accepts valid tokens, and refuses the others with ``refusal_status``.

    The path `refuses` accepts none, `quotes` repeats the token, and `open` needs none.
    A job whose name begins with `banned` is refused on every path.
    """

    def __init__(self, world):
        self.world = world
        self.secret = SECRET
        self.login_methods = {"basic", "body"}
        self.decode_login = unquote
        """How the provider reads the secret in a Basic login."""
        self.expires_in = 100
        self.round_life = None
        """If set, the provider repeats a valid token, and rounds its remaining life with this."""
        self.troubles = []
        """Responses that the provider sends first, one for each request."""
        self.delay_s = 0
        self.token_requests = []
        """The form of each request that the provider has received."""
        self.issued = []
        self.end_s_by_token = {}
        self.refusal_status = 401
        self.refusal_text = "ERROR: {token} is invalid"
        self.refusal_headers = {}
        self.responses = []
        """Handlers that the receiver uses first, one for each request."""
        self.calls = []
        """The headers of each request that the receiver has received."""
        self.refusals = 0
        self.accepted = defaultdict(list)
        """The ids of runs, by token."""

    def revoke(self):
        """Make all tokens invalid."""
        self.end_s_by_token.clear()

    async def provide(self, request):
        form = dict(await request.post())
        self.token_requests.append(form)
        await self.world.clock.sleep(self.delay_s)
        if self.troubles:
            return self.troubles.pop(0)
        method = "body"
        secret = form.get("client_secret")
        if basic := request.headers.get("authorization"):
            method = "basic"
            login = base64.b64decode(basic.split()[1]).decode()
            secret = self.decode_login(login.partition(":")[2])
        if method not in self.login_methods or secret != self.secret:
            error = {"error": "invalid_client", "error_description": f"{secret} has expired\nid 7"}
            return web.json_response(error, status=401)
        return web.json_response({"token_type": "BearerToken"} | self._grant())

    def _grant(self):
        now_s = self.world.clock.monotonic()
        if self.round_life and self.issued:
            left_s = self.end_s_by_token.get(self.issued[-1], 0) - now_s
            if left_s > 0:
                return {"access_token": self.issued[-1], "expires_in": self.round_life(left_s)}
        token = f"token{len(self.issued)}-Zk3x9Qw7"
        self.issued.append(token)
        life_s = float(self.expires_in or 0)
        self.end_s_by_token[token] = now_s + (life_s if life_s > 0 else 300)
        life = {} if self.expires_in is None else {"expires_in": self.expires_in}
        return {"access_token": token} | life

    async def receive(self, request):
        self.calls.append(request.headers)
        body = await request.json()
        if self.responses:
            return await self.responses.pop(0)(request)
        elements = body if isinstance(body, list) else [body]
        is_banned = any(sent["job"]["name"].startswith("banned") for sent in elements)
        token = request.headers.get("authorization", "").removeprefix("Bearer ")
        is_valid = self.world.clock.monotonic() < self.end_s_by_token.get(token, 0)
        if request.path != "/open" and (request.path == "/refuses" or is_banned or not is_valid):
            self.refusals += 1
            text = self.refusal_text.replace("{token}", token)
            return web.Response(status=self.refusal_status, text=text, headers=self.refusal_headers)
        self.accepted[token] += [sent["run"]["id"] for sent in elements]
        return web.Response(text=f"got {token}" if request.path == "/quotes" else "done")

    async def set_secret(self, value, hosts=None):
        """Store the secret that ``client`` refers to."""
        await secrets.put(self.world.services, LOCAL, "CLIENT", value, hosts)

    async def job(self, action=None, name="job", **fields):
        """Create a job, by default with ``protected()``."""
        return await self.world.job(name, action or protected(), **fields)

    async def revoked_job(self, action=None, **fields):
        """Return a job that has run once, and whose node has a token that is no longer valid."""
        job = await self.job(action, **fields)
        await self.run(job)
        self.revoke()
        return job

    async def run_all(self, jobs):
        """Request a run of each job at once, and return the runs when they have ended."""
        requested = [(await self.world.request(job))[0] for job in jobs]
        return [await self._ended(run.key) for run in requested]

    async def run(self, job):
        """Request a run, and return it when it has ended."""
        [run] = await self.run_all([job])
        return run

    async def _ended(self, key):
        async def ended():
            run = await self.world.store.get_run(key)
            return run.state not in ("queued", "claimed", "running") and run

        return await eventually(ended, within_s=120, poll_s=0.05)

    async def output(self, run):
        """Return what a run has stored."""
        chunks = await self.world.store.read_output(run.key, run.attempt, 0, 100_000)
        return b"".join(chunk.data for chunk in chunks).decode()


def with_oauth_site(scenario):
    """Decorate an async test that takes an ``OAuthSite``, whose secret is already stored."""

    def runner(bound_scenario, arguments):
        async def play(world):
            site = OAuthSite(world)
            handlers = {PROVIDER: site.provide, RECEIVER: site.receive}
            servers = {
                port: web.Server(handler, handler_cancellation=True, access_log=None)
                for port, handler in handlers.items()
            }
            loop = asyncio.get_running_loop()
            loop.servers |= servers
            # The first secret is decrypted in a thread, during which virtual time would race ahead.
            loop.run_in_executor = _call_at_once
            await site.set_secret(SECRET)
            try:
                await bound_scenario(site)
            finally:
                for server in servers.values():
                    await server.shutdown(1)

        run_with_receivers(play, arguments.get("settings"))

    return as_test(scenario, runner)


async def _call_at_once(_executor, function, *arguments):
    return function(*arguments)
