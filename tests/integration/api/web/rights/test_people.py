"""Roles, the proxy, and OpenID Connect with a provider that can send invalid answers.

The rules in `ACCESS` give the group `viewers` the role `viewer`, and so on. A person who is signed
in gets the requested page, such as `/ui/`. Anyone else is redirected, or gets the status 401.
"""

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
from everbell.domain.basic_login import basic_login
from everbell.domain.rights.access import ROLES
from everbell.web.app import routes
from support.callers.visitor import Visitor
from support.processes.free_ports import free_port

SEC = 1_000_000
MINUTE = 60 * SEC
HOUR = 60 * MINUTE
DISCOVERY_CACHE = 10 * SEC
"""How long Everbell keeps the provider's discovery document."""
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


async def latest_author(world):
    newest, *_ = (await world.local.get("/audit")).data
    return newest["who"]


# --- behind a proxy -------------------------------------------------------------------------------


class Proxied(Visitor):
    """A browser behind a proxy that adds the user, the groups and its secret to each request."""

    def __init__(self, world, user, groups="", secret=SECRET, **sign_in):
        super().__init__(site_of(world, proxy=SignInProxy("x-user", "x-groups", SECRET), **sign_in))
        self.added = {"x-user": user, "x-groups": groups, "x-everbell-proxy": secret}

    async def fetch(self, method, url, fields=(), headers=None):
        return await super().fetch(method, url, fields, self.added)


ABILITIES = {
    "viewer": set(),
    "runner": {"run"},
    "operator": {"run", "create", "delete"},
    "developer": {"run", "create", "delete", "import commands"},
    "admin": {"run", "create", "delete", "import commands", "read the audit log"},
}


async def try_to_delete_the_job(person):
    question = await person.open("jobs/1/delete")
    assert question.url == "/ui/jobs/1/delete"
    await person.post()


async def try_to_import_a_backup(person):
    await person.open("jobs/crontab")
    preview = await person.post(name="web1", text="@daily /bin/backup", timezone="UTC")
    if preview.status == 200:
        await person.press("Create 1 job")


@pytest.mark.parametrize("role", ROLES)
async def test_each_role_can_do_more_than_the_one_before(world, role):
    await world.job(name="nightly")
    person = Proxied(world, "ann", groups=f"others, {role}s")

    new_job_form = await person.open("jobs/new")
    job_page = await person.open("jobs/1")
    await try_to_delete_the_job(person)
    await try_to_import_a_backup(person)
    audit_log = await person.open("audit")

    jobs = [job["name"] for job in (await world.local.get("/jobs")).data]
    attempts = {
        "run": "Run now" in job_page.text,
        "create": "Your role can't create jobs" not in new_job_form.text,
        "delete": "nightly" not in jobs,
        "import commands": "backup" in jobs,
        "read the audit log": audit_log.status == 200,
    }
    abilities = {name for name, has_worked in attempts.items() if has_worked}
    assert abilities == ABILITIES[role]
    assert await latest_author(world) == "ann"


async def test_headers_without_the_secret_are_ignored_and_logged_once(world, caplog):
    person = Proxied(world, "ann", groups="admins", secret="wrong")

    sign_in_form = await person.open()

    assert "API key" in sign_in_form.text
    assert caplog.text.count("ignoring x-user") == 1


async def test_a_header_that_is_sent_twice_is_refused(world):
    person = Proxied(world, "ann", groups="admins")
    app = person.client.app

    async def add_second_user(scope, receive, send):
        await app({**scope, "headers": [*scope["headers"], (b"x-user", b"bob")]}, receive, send)

    person.client.app = add_second_user

    assert (await person.open()).status == 400


async def test_a_session_follows_a_change_of_the_rules_and_then_of_the_headers(world):
    person = Proxied(world, "ann", groups="admins")
    assert (await person.open("audit")).status == 200

    # The same session reaches a server on which her group only has the role `viewer`.
    demoted = Proxied(world, "ann", groups="admins", access=("viewer group=admins",))
    demoted.cookies = dict(person.cookies)
    assert (await demoted.open("audit")).status == 403

    # The proxy reports another user for her browser.
    person.added |= {"x-user": "bob@example.org", "x-groups": "guests"}
    page = await person.open()
    assert page.status == 403
    assert "bob@example.org, groups guests" in page.text


async def test_signing_out_behind_a_proxy_does_not_sign_in_again(world):
    person = Proxied(world, "ann", groups="viewers")
    await person.open()

    signed_out = await person.press("Sign out")

    assert "Continue as ann" in signed_out.links
    assert (await person.click("Continue as ann")).url == "/ui/"


@pytest.fixture
async def with_two_roles(world):
    """Ann is an operator of `shop`, and a viewer of all projects. One job is outside `shop`."""
    await world.local.post("/projects", {"name": "shop"})
    await world.job(name="elsewhere")
    return Proxied(world, "ann@example.com", groups="shop")


async def test_a_person_with_several_projects_chooses_one(with_two_roles):
    question = await with_two_roles.open("jobs")
    as_operator = await with_two_roles.press("Continue")

    assert "shop, as operator" in question.text
    assert "New job" in as_operator.links
    assert "elsewhere" not in as_operator.links


async def test_switching_changes_the_role_but_does_not_prolong_the_session(world, with_two_roles):
    person = with_two_roles
    await person.open("jobs")
    await person.press("Continue")
    world.clock.us += 11 * HOUR

    await person.click("Switch project…")
    await person.press("Continue", rule="1")  # the second choice
    as_viewer = await person.open("jobs")
    world.clock.us += 2 * HOUR  # a session lasts 12 hours
    expired = await person.open("jobs")

    assert "New job" not in as_viewer.links
    assert "elsewhere" in as_viewer.links
    assert expired.url.startswith("/ui/switch")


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
        ann = Proxied(world, "ann", groups=project, access=access)
        await ann.open("credentials/new")
        await ann.press("Create", name=f"{project}-key")
    bob = Proxied(world, "bob", groups="shop", access=access)
    sessions = await bob.open("sessions")
    buttons = [button for form in sessions.forms for button in form["buttons"]]
    end_anns_session = next(button for button in buttons if button.endswith("of ann"))

    page = await bob.press(end_anns_session)

    assert "1 API key from ann still works" in page.text
    assert "shop-key" in page.text
    assert "lab-key" not in page.text


# --- OpenID Connect -------------------------------------------------------------------------------


class Provider:
    """An identity provider that confirms ann@example.com. Tests set attributes to change that."""

    def __init__(self, world):
        self.world = world
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.site = site_of(world, oidc=Oidc(self.url, "everbell", SECRET))
        self.document = {}  # changes to the discovery document
        self.claims = {}  # changes to the ID token; None removes a claim
        self.userinfo = {}
        self.needs_secret_in_body = False
        self.login = None  # the only Basic login that it accepts; None = any
        self.refusals = []  # what the token endpoint returns first, each with the status 400
        self.published_key = ECKey.generate_key("P-256", {"kid": "1"})
        self.signing_key = self.published_key
        self.key_reads = 0
        self.nonce = None  # of the attempt whose code is still unused

    async def answer(self, request):
        if request.path == "/keys":
            self.key_reads += 1
            return web.json_response({"keys": [self.published_key.as_dict(private=False)]})
        if request.path == "/userinfo":
            return web.json_response({"sub": "7", **self.userinfo})
        if request.path == "/token":
            return await self.exchange_code(request)
        paths = {"authorization_endpoint": "/", "token_endpoint": "/token", "jwks_uri": "/keys"}
        urls = {name: self.url + path for name, path in paths.items()}
        return web.json_response({"issuer": self.url, **urls, **self.document})

    async def exchange_code(self, request):
        if self.refusals:
            return web.json_response(self.refusals.pop(0), status=400)
        if self.login not in (None, request.headers.get("authorization")):
            return web.json_response({"error": "invalid_client"}, status=401)
        if self.needs_secret_in_body and "client_secret" not in await request.post():
            return web.json_response({"error": "invalid_client"}, status=401)
        if self.nonce is None:
            refusal = {"error": "invalid_grant", "error_description": "AADSTS54005"}
            return web.json_response(refusal, status=400)

        claims = {"iss": self.url, "aud": "everbell", "sub": "7", "nonce": self.nonce}
        claims |= {"exp": self.world.clock.us // SEC + 60}
        claims |= {"email": "ann@example.com", "email_verified": True, **self.claims}
        given = {name: value for name, value in claims.items() if value is not None}
        key = self.signing_key
        algorithm = "HS256" if isinstance(key, OctKey) else "ES256"
        self.last_token = jwt.encode({"alg": algorithm, "kid": key.kid}, given, key)
        self.nonce = None
        return web.json_response({"id_token": self.last_token})

    async def begin(self, back=""):
        """Begin an attempt in a new browser. Return the browser, and the path that finishes it."""
        person = Visitor(self.site)
        redirect = await person.client.get(f"/ui/sign-in/oidc?back={back}")
        query = dict(parse_qsl(urlsplit(redirect.headers["location"]).query))
        self.nonce = query["nonce"]
        name, value = redirect.headers["set-cookie"].partition(";")[0].split("=", 1)
        person.cookies = {name: value}
        return person, f"sign-in/callback?code=abc&state={query['state']}"

    async def sign_in(self, back=""):
        """Begin and finish an attempt, and return the resulting page."""
        person, callback = await self.begin(back)
        return await person.open(callback)

    async def signed_in_person(self):
        person, callback = await self.begin()
        await person.open(callback)
        return person

    async def shut_down(self):
        await self.runner.cleanup()


@pytest.fixture
async def provider(world):
    made = Provider(world)
    made.runner = web.ServerRunner(web.Server(made.answer))
    await made.runner.setup()
    await web.TCPSite(made.runner, "127.0.0.1", made.port).start()
    yield made
    await made.shut_down()


async def test_a_person_returns_only_to_a_page_of_the_dashboard(provider):
    assert (await provider.sign_in(back="runs")).url == "/ui/runs"
    assert (await provider.sign_in(back="//example.org/")).url == "/ui/"


INVALID_CLAIMS = [
    {"iss": "https://example.org"},
    {"aud": "other"},
    {"azp": "other"},
    {"exp": 1},
    {"nonce": "other"},
    {"nonce": None},
    {"exp": None},
    {"sub": None},
    {"groups": [1]},
    {"sub": "a\0b"},
]


async def test_invalid_tokens_start_no_session(world, provider, caplog):
    for claims in INVALID_CLAIMS:
        provider.claims = claims
        assert (await provider.sign_in()).status == 401, claims

    # The claims are valid, but signed with an unpublished key, or with the client's secret.
    provider.claims = {}
    provider.signing_key = ECKey.generate_key("P-256", {"kid": "1"})
    assert (await provider.sign_in()).status == 401
    provider.signing_key = OctKey.import_key(SECRET, {"kid": "1"})
    assert (await provider.sign_in()).status == 401

    assert "ID token is invalid" in caplog.text
    assert provider.last_token not in caplog.text
    assert "session.create" not in (await world.local.get("/audit")).text


async def test_an_unverified_email_matches_no_rule(provider):
    provider.claims = {"email_verified": False, "groups": ["guests"]}

    page = await provider.sign_in()

    assert page.status == 403
    assert "verified email none, groups guests" in page.text


async def test_an_attempt_needs_its_own_browser_and_state(provider):
    person, callback = await provider.begin()

    in_another_browser = await Visitor(provider.site).open(callback)
    with_another_state = await person.open(callback + "0")
    correct = await person.open(callback)

    assert in_another_browser.status == 401
    assert with_another_state.status == 401
    assert correct.url == "/ui/"


async def test_a_replayed_attempt_shows_the_providers_refusal(provider):
    person, callback = await provider.begin()
    cookies_of_attempt = dict(person.cookies)
    await person.open(callback)

    person.cookies = cookies_of_attempt
    page = await person.open(callback)

    assert "invalid_grant ('AADSTS54005')" in page.text


async def test_an_attempt_expires_after_ten_minutes_and_its_failures_are_limited(world, provider):
    person, callback = await provider.begin()
    world.clock.us += 10 * MINUTE + SEC

    expired = await person.open(callback)
    # One address may fail 60 times per minute.
    further_statuses = {(await person.open(callback)).status for _ in range(61)}

    assert expired.status == 401
    assert further_statuses == {401, 429}


async def test_keys_are_read_again_at_most_once_a_minute(world, provider):
    await provider.sign_in()
    provider.published_key = ECKey.generate_key("P-256", {"kid": "2"})
    provider.signing_key = provider.published_key

    assert (await provider.sign_in()).status == 401
    assert provider.key_reads == 1

    world.clock.us += MINUTE
    assert (await provider.sign_in()).status == 200
    assert provider.key_reads == 2


@pytest.mark.parametrize(
    "document",
    [
        pytest.param({"issuer": "x"}, id="another issuer"),
        pytest.param({"authorization_endpoint": "javascript:alert(1)"}, id="an unsafe endpoint"),
        pytest.param({"x": "x" * 2**20}, id="over 1 MiB"),
    ],
)
async def test_a_provider_with_an_invalid_document_is_named(world, provider, document):
    person = await provider.signed_in_person()
    provider.document = document
    world.clock.us += DISCOVERY_CACHE

    page = await Visitor(provider.site).open("sign-in/oidc")

    assert page.status == 502
    assert f"{provider.url} is unavailable" in page.text
    assert (await person.open("runs")).url == "/ui/runs"  # an existing session continues


async def test_a_provider_that_is_down_is_named_and_sessions_continue(world, provider):
    person = await provider.signed_in_person()
    await provider.shut_down()
    world.clock.us += DISCOVERY_CACHE

    page = await Visitor(provider.site).open("sign-in/oidc")

    assert page.status == 502
    assert f"{provider.url} is unavailable" in page.text
    assert (await person.open("runs")).url == "/ui/runs"


async def test_a_verification_in_the_userinfo_counts_only_for_the_same_email(provider):
    provider.document = {"userinfo_endpoint": f"{provider.url}/userinfo"}
    provider.claims = {"email_verified": None, "groups": ["guests"]}

    provider.userinfo = {"email": "other@example.com", "email_verified": True}
    assert "ann@example.com arrived, but not verified" in (await provider.sign_in()).text

    provider.userinfo = {"email": "ann@example.com", "email_verified": True}
    assert (await provider.sign_in()).url == "/ui/"


async def test_a_person_without_a_verified_email_appears_under_their_name(world, provider):
    methods = ["client_secret_basic", "client_secret_post"]
    provider.document = {"token_endpoint_auth_methods_supported": methods}
    provider.needs_secret_in_body = True
    provider.claims = {
        "email_verified": None,
        "sub": "A" * 30 + "IkzqFVr0",
        "preferred_username": "ann",
        "groups": ["viewers", "Shop\u3000Team"],
    }

    page = await provider.sign_in()

    assert "ann (…IkzqFVr0)" in page.text
    assert await latest_author(world) == "ann (…IkzqFVr0)"


ODD_SECRET = "k9+Zq/77x$w=="


async def test_a_provider_that_wants_an_unencoded_login_signs_people_in(world, provider):
    provider.site = site_of(world, oidc=Oidc(provider.url, "everbell", ODD_SECRET))
    provider.login = basic_login("everbell", ODD_SECRET)

    assert (await provider.sign_in()).url == "/ui/"


async def test_the_providers_words_about_an_unencoded_login_are_not_shown(world, provider):
    provider.site = site_of(world, oidc=Oidc(provider.url, "everbell", ODD_SECRET))
    provider.refusals = [
        {"error": "invalid_client", "error_description": "unknown client"},
        {"error": "invalid_client", "error_description": "k9 Zq is wrong"},
    ]

    page = await provider.sign_in()

    assert "unknown client" in page.text
    assert "k9 Zq" not in page.text


async def test_oktas_explanation_is_shown(provider):
    provider.refusals = [{"errorCode": "invalid_client", "errorSummary": "No such client."}]

    page = await provider.sign_in()

    assert "No such client." in page.text


async def test_an_outage_of_keycloak_is_not_blamed_on_the_client(provider):
    description = "Unexpected error when authenticating client"
    provider.refusals = [{"error": "unauthorized_client", "error_description": description}]

    page = await provider.sign_in()

    assert f"{provider.url} is unavailable" in page.text


# --- signing out of the provider too --------------------------------------------------------------

STILL_AT_PROVIDER = "but not of your company account"


def configure_sign_out(provider, endpoint, *, is_enabled=True):
    provider.document = {"end_session_endpoint": endpoint}
    oidc = Oidc(provider.url, "everbell", SECRET, sign_out=is_enabled)
    provider.site = site_of(provider.world, oidc=oidc)


async def sign_out(person):
    """Sign out, and return the resulting page. Check that the old cookies no longer work."""
    old_cookies = dict(person.cookies)
    page = await person.press("Sign out")
    person.cookies = old_cookies
    assert (await person.open("runs")).url.startswith("/ui/sign-in")
    return page


async def test_signing_out_continues_at_the_provider(provider):
    configure_sign_out(provider, f"{provider.url}/end?realm=a")
    person = await provider.signed_in_person()

    page = await sign_out(person)

    assert page.links["Sign out of your company account"] == (
        f"{provider.url}/end?realm=a&client_id=everbell"
        "&post_logout_redirect_uri=https%3A%2F%2Fcron.example.com%2Fui%2Fsign-in"
    )


async def test_a_session_from_a_link_is_not_sent_to_the_provider(world, provider):
    configure_sign_out(provider, f"{provider.url}/end?realm=a")
    person = await Visitor(provider.site).sign_in(world.services)

    page = await person.press("Sign out")

    assert page.url == "/ui/sign-in"


async def test_signing_out_ignores_the_provider_if_the_setting_is_off(provider):
    configure_sign_out(provider, f"{provider.url}/end", is_enabled=False)
    person = await provider.signed_in_person()

    page = await sign_out(person)

    assert page.url == "/ui/sign-in"
    assert STILL_AT_PROVIDER not in page.text


@pytest.mark.parametrize("endpoint", [None, "javascript:alert(1)"], ids=["not offered", "unsafe"])
async def test_signing_out_works_without_a_usable_endpoint(provider, endpoint):
    configure_sign_out(provider, endpoint)
    person = await provider.signed_in_person()

    page = await sign_out(person)

    assert page.url == "/ui/sign-in"
    assert STILL_AT_PROVIDER in page.text


async def test_signing_out_works_while_the_provider_is_down(world, provider):
    configure_sign_out(provider, f"{provider.url}/end")
    person = await provider.signed_in_person()
    await provider.shut_down()
    world.clock.us += DISCOVERY_CACHE

    page = await sign_out(person)

    assert page.url == "/ui/sign-in"
    assert STILL_AT_PROVIDER in page.text
