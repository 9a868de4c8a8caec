"""Roles, the proxy, and OpenID Connect with a provider that can send invalid answers."""

import dataclasses
from urllib.parse import parse_qsl, urlsplit

import pytest
from aiohttp import web
from joserfc import jwt
from joserfc.jwk import ECKey, OctKey
from msgspec.structs import replace

from everbell.api.app import create_app
from everbell.bootstrap.identity import identity_provider
from everbell.config.schema import Oidc, Server, SignIn, SignInProxy
from everbell.domain.rights.access import ROLES
from everbell.web.app import routes
from support.callers.visitor import Visitor
from support.processes.free_ports import free_port

SECRET = "0123456789abcdef0123456789abcdef"
ACCESS = (
    *(f"{role} group={role}s" for role in ROLES),
    "operator group=shop project=shop",
    "viewer email=*@example.com",
)


def site_of(world, **sign_in):
    settings = replace(
        world.services.settings,
        server=Server(public_url="https://cron.example.com"),
        sign_in=SignIn(**{"access": ACCESS, **sign_in}),
    )
    identity = identity_provider(settings, world.clock)
    services = dataclasses.replace(world.services, settings=settings, identity=identity)
    return create_app(services, extra_routes=routes(services))


class Proxied(Visitor):
    def __init__(self, world, user, groups="", secret=SECRET, **sign_in):
        super().__init__(site_of(world, proxy=SignInProxy("x-user", "x-groups", SECRET), **sign_in))
        self.added = {"x-user": user, "x-groups": groups, "x-everbell-proxy": secret}

    async def send(self, method, url, fields=(), headers=None):
        return await super().send(method, url, fields, self.added)


@pytest.mark.parametrize(("allowed", "role"), list(zip((0, 0, 1, 2, 3), ROLES, strict=True)))
async def test_each_role_can_do_more_than_the_one_before(world, role, allowed):
    await world.job()
    person = Proxied(world, "ann", f"others, {role}s")
    assert ("Your role can't create jobs" in (await person.open("jobs/new")).text) == (not allowed)
    await person.open("jobs/1")
    assert ("Run now" in person.page.text) == (role != "viewer")
    assert (await person.open("jobs/1/delete")).url == "/ui/jobs/1/delete"
    await person.post()
    await person.open("jobs/crontab")
    if (await person.post(text="@daily /bin/backup", timezone="UTC")).status == 200:
        await person.press("Create 1 job")
    jobs = [it["name"] for it in (await world.local.get("/jobs")).data]
    done = ["nightly" not in jobs, "backup" in jobs, (await person.open("audit")).status == 200]
    assert done == [number < allowed for number in range(3)]
    assert (await world.local.get("/audit")).data[0]["who"] == "ann"


async def test_headers_without_the_secret_are_ignored_and_logged_once(world, caplog):
    person = Proxied(world, "ann", "admins", secret="wrong")
    assert "API key" in (await person.open()).text
    assert caplog.text.count("ignoring x-user") == 1


async def test_a_header_that_is_sent_twice_is_refused(world):
    person = Proxied(world, "ann", "admins")
    app = person.client.app

    async def adding(scope, receive, send):
        await app({**scope, "headers": [*scope["headers"], (b"x-user", b"bob")]}, receive, send)

    person.client.app = adding
    assert (await person.open()).status == 400


async def test_the_session_follows_the_headers_and_the_rules(world):
    person = Proxied(world, "ann", "admins")
    assert (await person.open("audit")).status == 200
    later = Proxied(world, "ann", "admins", access=("viewer group=admins",))
    later.cookies = dict(person.cookies)
    assert (await later.open("audit")).status == 403
    person.added |= {"x-user": "bob@example.org", "x-groups": "guests"}
    page = await person.open()
    assert page.status == 403
    assert "bob@example.org, groups guests" in page.text


async def test_signing_out_behind_a_proxy_does_not_sign_in_again(world):
    person = Proxied(world, "ann", "viewers")
    await person.open()
    await person.press("Sign out")
    assert (await person.click("Continue as ann")).url == "/ui/"


async def test_a_person_with_several_projects_chooses_and_switches(world):
    await world.local.post("/projects", {"name": "shop"})
    await world.job(name="elsewhere")
    person = Proxied(world, "ann@example.com", "shop")
    assert "shop, as operator" in (await person.open("jobs")).text
    page = await person.press("Continue")
    assert "New job" in page.links
    assert "elsewhere" not in page.links
    world.clock.us += 11 * 3_600_000_000
    await person.click("Switch project…")
    await person.press("Continue", rule="1")
    page = await person.open("jobs")
    assert "New job" not in page.links
    assert "elsewhere" in page.links
    world.clock.us += 2 * 3_600_000_000
    assert (await person.open("jobs")).url.startswith("/ui/switch")  # switching doesn't prolong


class Provider:
    """Answers each code once, with an ID token that has `claims` and is signed by `signer`."""

    def __init__(self, world):
        self.world, self.port, self.claims, self.key_reads = world, free_port(), {}, 0
        self.url, self.document = f"http://127.0.0.1:{self.port}", {}
        self.userinfo, self.takes_only_post = {}, False
        self.key = self.signer = ECKey.generate_key("P-256", {"kid": "1"})
        self.site = site_of(world, oidc=Oidc(self.url, "everbell", SECRET))

    async def answer(self, request):
        if request.path == "/keys":
            self.key_reads += 1
            return web.json_response({"keys": [self.key.as_dict(private=False)]})
        if request.path == "/userinfo":
            return web.json_response({"sub": "7", **self.userinfo})
        if request.path != "/token":
            urls = {"authorization_endpoint": "/", "token_endpoint": "/token", "jwks_uri": "/keys"}
            urls = {name: self.url + path for name, path in urls.items()}
            return web.json_response({"issuer": self.url, **urls, **self.document})
        if self.takes_only_post and "client_secret" not in await request.post():
            return web.json_response({"error": "invalid_client"}, status=401)
        if not (nonce := vars(self).pop("nonce", None)):
            return web.json_response(
                {"error": "invalid_grant", "error_description": "AADSTS54005"}, status=400
            )
        claims = {"iss": self.url, "aud": "everbell", "sub": "7", "nonce": nonce}
        claims |= {"exp": self.world.clock.us // 10**6 + 60}
        claims |= {"email": "ann@example.com", "email_verified": True, **self.claims}
        alg = "HS256" if isinstance(self.signer, OctKey) else "ES256"
        given = {name: value for name, value in claims.items() if value is not None}
        self.token = jwt.encode({"alg": alg, "kid": self.signer.kid}, given, self.signer)
        return web.json_response({"id_token": self.token})

    async def begin(self, back=""):
        answer = await Visitor(self.site).client.get(f"/ui/sign-in/oidc?back={back}")
        query = dict(parse_qsl(urlsplit(answer.headers["location"]).query))
        self.nonce, person = query["nonce"], Visitor(self.site)
        person.cookies = dict([answer.headers["set-cookie"].partition(";")[0].split("=", 1)])
        return person, f"sign-in/callback?code=abc&state={query['state']}"

    async def sign_in(self, back=""):
        person, callback = await self.begin(back)
        return await person.open(callback)


@pytest.fixture
async def provider(world):
    made = Provider(world)
    made.runner = web.ServerRunner(web.Server(made.answer))
    await made.runner.setup()
    await web.TCPSite(made.runner, "127.0.0.1", made.port).start()
    yield made
    await made.runner.cleanup()


async def test_a_person_returns_only_to_a_page_of_the_dashboard(provider):
    assert (await provider.sign_in("runs")).url == "/ui/runs"
    assert (await provider.sign_in("//example.org/")).url == "/ui/"


async def test_invalid_tokens_start_no_session(world, provider, caplog):
    wrong = [{"iss": "https://example.org"}, {"aud": "other"}, {"azp": "other"}, {"exp": 1}]
    wrong += [{"nonce": "other"}, {"nonce": None}, {"exp": None}, {"sub": None}, {"groups": [1]}]
    for provider.claims in [*wrong, {"sub": "a\0b"}]:
        assert (await provider.sign_in()).status == 401, provider.claims
    provider.claims = {}
    for provider.signer in (
        ECKey.generate_key("P-256", {"kid": "1"}),
        OctKey.import_key(SECRET, {"kid": "1"}),
    ):
        assert (await provider.sign_in()).status == 401
    assert "ID token is invalid" in caplog.text
    assert provider.token not in caplog.text
    assert "session.create" not in (await world.local.get("/audit")).text


async def test_an_unverified_email_matches_no_rule(provider):
    provider.claims = {"email_verified": False, "groups": ["guests"]}
    page = await provider.sign_in()
    assert page.status == 403
    assert "verified email none, groups guests" in page.text


async def test_an_attempt_belongs_to_one_browser_and_works_once(world, provider):
    person, callback = await provider.begin()
    begun = dict(person.cookies)
    assert (await Visitor(provider.site).open(callback)).status == 401
    assert (await person.open(callback + "0")).status == 401
    assert (await person.open(callback)).url == "/ui/"
    person.cookies = begun
    assert "invalid_grant ('AADSTS54005')" in (await person.open(callback)).text
    person, callback = await provider.begin()
    world.clock.us += 601_000_000
    assert (await person.open(callback)).status == 401
    statuses = {(await person.open(callback)).status for _ in range(61)}
    assert statuses == {401, 429}


async def test_keys_are_read_again_at_most_once_a_minute(world, provider):
    await provider.sign_in()
    provider.key = provider.signer = ECKey.generate_key("P-256", {"kid": "2"})
    assert (await provider.sign_in()).status == 401
    assert provider.key_reads == 1
    world.clock.us += 60_000_000
    assert (await provider.sign_in()).status == 200
    assert provider.key_reads == 2


async def test_a_provider_that_is_unusable_is_named(world, provider):
    person, callback = await provider.begin()
    await person.open(callback)
    insecure = {"authorization_endpoint": "javascript:alert(1)"}
    for provider.document in ({"issuer": "x"}, insecure, {"x": "x" * 2**20}, None):
        if provider.document is None:
            await provider.runner.cleanup()
        world.clock.us += 10_000_000
        page = await Visitor(provider.site).open("sign-in/oidc")
        assert page.status == 502
        assert f"{provider.url} is unavailable" in page.text
    assert (await person.open("runs")).url == "/ui/runs"


async def test_a_verification_that_only_userinfo_has_counts(provider):
    provider.document = {"userinfo_endpoint": f"{provider.url}/userinfo"}
    provider.claims = {"email_verified": None, "groups": ["guests"]}
    provider.userinfo = {"email": "other@example.com", "email_verified": True}
    assert "ann@example.com arrived, but not verified" in (await provider.sign_in()).text
    provider.userinfo["email"] = "ann@example.com"
    assert (await provider.sign_in()).url == "/ui/"


async def test_a_person_without_a_verified_email_appears_under_their_name(world, provider):
    methods = ["client_secret_basic", "client_secret_post"]
    provider.document = {"token_endpoint_auth_methods_supported": methods}
    provider.takes_only_post = True
    provider.claims = {"email_verified": None, "sub": "A" * 30 + "IkzqFVr0"}
    provider.claims |= {"preferred_username": "ann", "groups": ["viewers", "Shop\u3000Team"]}
    assert "ann (…IkzqFVr0)" in (await provider.sign_in()).text
    assert (await world.local.get("/audit")).data[0]["who"] == "ann (…IkzqFVr0)"


@pytest.mark.parametrize(("header", "status"), [("X-authentik-groups", 200), ("x-groups", 403)])
async def test_only_authentik_separates_groups_with_bars(world, header, status):
    person = Proxied(world, "ann")
    person.client.app = site_of(world, proxy=SignInProxy("x-user", header, SECRET))
    person.added[header.lower()] = "users|admins"
    assert (await person.open()).status == status


async def test_an_administrator_of_one_project_learns_only_of_its_keys(world):
    access = ("admin group=shop project=shop", "admin group=lab project=lab")
    for project in ("shop", "lab"):
        await world.local.post("/projects", {"name": project})
    for project in ("lab", "shop"):
        ann = Proxied(world, "ann", project, access=access)
        await ann.open("credentials/new")
        await ann.press("Create", name=f"{project}-key")
    bob = Proxied(world, "bob", "shop", access=access)
    page = await bob.open("sessions")
    buttons = [button for form in page.forms for button in form["buttons"]]
    page = await bob.press(next(button for button in buttons if button.endswith("of ann")))
    assert "1 API key from ann still works" in page.text
    assert "shop-key" in page.text
    assert "lab-key" not in page.text


async def signed_in(world, provider, *, sign_out):
    oidc = Oidc(provider.url, "everbell", SECRET, sign_out=sign_out)
    provider.site = site_of(world, oidc=oidc)
    person, callback = await provider.begin()
    await person.open(callback)
    return person


async def test_signing_out_continues_at_the_provider(world, provider):
    provider.document = {"end_session_endpoint": f"{provider.url}/end?realm=a"}
    person = await signed_in(world, provider, sign_out=True)
    cookies = dict(person.cookies)
    page = await person.press("Sign out")
    assert page.links["Sign out of your company account"] == (
        f"{provider.url}/end?realm=a&client_id=everbell"
        "&post_logout_redirect_uri=https%3A%2F%2Fcron.example.com%2Fui%2Fsign-in"
    )
    person.cookies = cookies
    assert (await person.open("runs")).url.startswith("/ui/sign-in")

    with_link = await Visitor(provider.site).sign_in(world.services)
    assert (await with_link.press("Sign out")).url == "/ui/sign-in"


@pytest.mark.parametrize("case", ["switched off", "not offered", "unsafe", "down"])
async def test_signing_out_does_not_depend_on_the_provider(world, provider, case):
    endpoints = {"not offered": None, "unsafe": "javascript:alert(1)"}
    provider.document = {"end_session_endpoint": endpoints.get(case, f"{provider.url}/end")}
    person = await signed_in(world, provider, sign_out=case != "switched off")
    cookies = dict(person.cookies)
    if case == "down":
        await provider.runner.cleanup()
        world.clock.us += 10_000_000
    page = await person.press("Sign out")
    assert page.url == "/ui/sign-in"
    assert ("but not of your company account" in page.text) == (case != "switched off")
    person.cookies = cookies
    assert (await person.open("runs")).url.startswith("/ui/sign-in")
