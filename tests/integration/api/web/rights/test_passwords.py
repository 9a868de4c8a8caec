"""People who sign in with a password."""

import asyncio

import pytest
from starlette.routing import Mount, Router

from everbell.domain.errors import AuthenticationError
from everbell.domain.rights import passwords
from everbell.serving import guesses
from everbell.serving.limits import RateLimited
from support.hand_clock import HandClock
from support.visitor import Visitor

WORDS = " correct horse, bättery staple "
DAY_US = 86_400_000_000


async def invite(world, name="Ann Lee", role="operator", **more):
    made = await world.local.post("/people", {"name": name, "role": role, **more})
    assert made.status == 201, made.text
    return made.data["link"]["path"]


async def accept(site, path, password=WORDS, **more):
    person = Visitor(site)
    await person.send("GET", path)
    await person.press("Save and sign in", password=password, again=password, **more)
    return person


async def sign_in(person, name="Ann Lee", password=WORDS, **more):
    await person.open("sign-in")
    return await person.press("Sign in", name=name, password=password, **more)


async def is_in(person):
    return "sign-in" not in (await person.open("jobs")).url


async def test_a_person_is_invited_in_the_dashboard_and_named_in_the_history(world, site, admin):
    await world.job(name="backup")
    await admin.open("people")
    await admin.click("Invite a person")
    page = await admin.press("Invite", name="Ann Lee", role="operator")
    path = page.text[page.text.index("/ui/welcome") :].split()[0]
    await Visitor(site).send("GET", path)  # a chat's preview
    await accept(site, path)
    assert (await Visitor(site).send("GET", path)).status == 401

    ann = Visitor(site)
    await sign_in(ann, " ann LEE", WORDS.replace("ä", "a\u0308"))
    await ann.open("jobs/1")
    await ann.press("Run now")
    assert (await world.local.get("/audit")).data[0]["who"] == "Ann Lee"
    assert (await ann.open("people")).status == 403
    assert "Ann Lee Password" in (await admin.open("sessions")).text
    assert (await sign_in(Visitor(site), password=WORDS.strip())).status == 401


async def test_a_link_lasts_a_day_and_survives_a_bad_password(world, site):
    path, late = await invite(world), await invite(world, "Bob")
    for bad in ("short", "x" * 257, "a" * 20, "ann lee ann lee 12", "Password123456789"):
        assert (await accept(site, path, bad)).page.invalid == ["password"]
    assert await is_in(await accept(site, path))
    world.clock.us += DAY_US
    assert "expired" in (await Visitor(site).send("GET", late)).text


async def test_only_one_of_two_requests_uses_a_link(world, site):
    path = await invite(world)
    both = await asyncio.gather(*(accept(site, path, WORDS + it) for it in "ab"))
    assert sorted([await is_in(it) for it in both]) == [False, True]


@pytest.mark.parametrize(
    "requests",
    [
        [("POST", "/people/ann%20lee/reset", None)],
        [("PATCH", "/people/Ann%20Lee", {"role": it}) for it in ("viewer", "operator")],
        [("DELETE", "/people/Ann%20Lee", None)],
        [
            ("DELETE", "/people/Ann%20Lee", None),
            ("POST", "/people", {"name": "Ann Lee", "role": "admin"}),
        ],
        [("DELETE", "/projects/shop", None)],
    ],
)
async def test_each_change_of_a_person_ends_their_sessions(world, site, requests):
    await world.local.post("/projects", {"name": "shop"})
    ann = await accept(site, await invite(world, project="shop"))
    assert await is_in(ann)
    for request in requests:
        assert (await world.local.request(*request)).status < 300
    assert not await is_in(ann)
    await sign_in(ann)
    assert await is_in(ann) == (requests[0][0] == "PATCH")


async def test_a_new_password_needs_the_old_one_and_ends_the_other_sessions(world, site):
    ann, phone, new = await accept(site, await invite(world)), Visitor(site), "five other odd words"
    await sign_in(phone)
    await ann.open()
    await ann.click("Change password…")
    page = await ann.press("Change", current="guess", password=new, again=new)
    assert (page.invalid, new in page.html) == (["current"], False)
    await ann.press("Change", current=WORDS, password=new, again=new)
    assert (await is_in(ann), await is_in(phone)) == (True, False)
    assert (await sign_in(phone)).status == 401
    assert (await sign_in(phone, password=new)).status == 200


async def test_staying_signed_in_lasts_30_days(world, site):
    short, long = await accept(site, await invite(world)), Visitor(site)
    await sign_in(long, stay="yes")
    world.clock.us += 29 * DAY_US
    assert (await is_in(short), await is_in(long)) == (False, True)
    world.clock.us += DAY_US
    assert not await is_in(long)


async def test_neither_a_link_nor_a_password_opens_the_api(world, site):
    path = await invite(world, role="admin")
    key, secret = path.partition("=")[2].split(".")

    async def status(key, secret):
        headers = {"x-api-key": key, "x-secret-key": secret}
        return (await world.anyone.get("/jobs", headers=headers)).status

    assert await status(key, secret) == 401
    await accept(site, path, "five other odd words")
    assert {await status(it, "five other odd words") for it in (key, "Ann Lee")} == {401}
    assert (await world.local.get("/credentials")).data == []
    assert (await world.local.post(f"/credentials/{key}/rotate")).status == 404
    assert (await world.local.post("/people", {"name": "ANN lee", "role": "admin"})).status == 409


async def test_guessing_is_slowed_but_not_for_the_owners_browser(world, site):
    ann, other = await accept(site, await invite(world)), Visitor(site)
    await ann.press("Sign out")
    for name in ("Ann Lee", "nobody"):
        statuses = [(await sign_in(other, name, "guess")).status for _ in range(7)]
        assert statuses == [401] * 5 + [429] * 2
    assert (await sign_in(other)).status == 429
    assert (await sign_in(ann)).status == 200


async def test_guessing_one_name_from_many_addresses_is_slowed_too():
    counts = guesses.Guesses(HandClock())

    async def guess(name, address):
        async with counts.attempt(name, address):
            raise AuthenticationError("the name or the password is wrong")

    for number in range(guesses.FREE_PER_NAME):
        with pytest.raises(AuthenticationError):
            await guess("Ann", f"address {number}")
    with pytest.raises(RateLimited):
        await guess("Ann", "a new address")
    with pytest.raises(AuthenticationError):
        await guess("Bo", "a new address")


async def test_a_flood_computes_one_hash_at_a_time_and_leaves_known_browsers_their_queue():
    counts, hashing, most = guesses.Guesses(HandClock()), [], []

    def work():
        hashing.append(1)
        most.append(len(hashing))
        passwords.matches("guess", "", b"pepper")
        hashing.pop()

    async def guess(n):
        async with counts.attempt(f"name {n}", f"address {n}") as queue:
            await queue.run(work)

    flood = asyncio.gather(*map(guess, range(200)), return_exceptions=True)
    await asyncio.sleep(0)
    async with counts.attempt("name 1", "address 1", "known") as queue:
        assert queue.waiting == 1
    assert sum(isinstance(it, RateLimited) for it in await flood) == 200 - guesses.WAITING
    assert most == [1] * guesses.WAITING


async def test_an_invitation_has_the_prefix_of_a_mounted_dashboard(site, admin):
    visitor = Visitor(Router([Mount("/everbell", site)]))
    visitor.cookies = admin.cookies
    await visitor.open("/everbell/ui/people/new")
    assert "/everbell/ui/welcome?link=" in (await visitor.press("Invite", name="ann")).text
