"""Who created an API key, and which keys outlast a person's sessions."""

from urllib.parse import unquote

from support.callers.visitor import Visitor
from support.contracts.making import credential

WORDS = "correct horse, battery staple"


async def administrator(world, site, name, **more):
    invited = await world.local.post("/people", {"name": name, "role": "admin", **more})
    person = Visitor(site)
    await person.send("GET", invited.data["link"]["path"])
    await person.press("Save and sign in", password=WORDS, again=WORDS)
    return person


async def create_key(person, name, **fields):
    """Create a key in the dashboard, and return the fields that sign in with it."""
    await person.open("credentials/new")
    page = await person.press("Create", name=name, scopes="admin", **fields)
    return {
        "key": page.text.split("EVERBELL_API_KEY=")[1].split()[0],
        "secret": page.text.split("EVERBELL_API_SECRET=")[1].split()[0],
    }


async def using(site, key):
    person = Visitor(site)
    await person.open()
    await person.press("Sign in with the key", **key)
    return person


async def keys_by_name(world):
    return {key["name"]: key for key in (await world.local.get("/credentials")).data}


async def session_of(world, name):
    sessions = (await world.local.get("/sessions")).data
    return next(session["id"] for session in sessions if session["name"] == name)


def note_of(answer):
    return unquote(answer.headers.get("x-everbell-note", ""))


async def test_each_key_names_its_creator(world, site, admin):
    await world.services.store.add_credential(credential("old"))
    await create_key(admin, "by-link")
    ann = await administrator(world, site, "ann")
    await create_key(await using(site, await create_key(ann, "ci")), "deploy")
    await world.local.delete("/people/ann")

    keys = await keys_by_name(world)
    assert keys["old"]["created_by"] == {"kind": "unknown", "name": "", "key_id": None}
    assert keys["by-link"]["created_by"] == {"kind": "local", "name": "local", "key_id": None}
    assert keys["ci"]["created_by"] == {"kind": "person", "name": "ann", "key_id": None}
    assert keys["deploy"]["created_by"] == {"kind": "key", "name": "ci", "key_id": keys["ci"]["id"]}
    page = await admin.open("credentials")
    for creator in ("unknown", "ann", f"key ci (id {keys['ci']['id']})"):
        assert f" {creator} " in page.text


async def test_revoking_a_session_names_the_keys_that_still_work(world, site, admin):
    ann = await administrator(world, site, "ann")
    await create_key(await using(site, await create_key(ann, "revoked")), "deploy")
    await create_key(ann, "expired", expires_at="in 1m")
    await create_key(ann, "büro")
    await create_key(await administrator(world, site, "bob"), "other")
    keys = await keys_by_name(world)
    await world.local.delete(f"/credentials/{keys['revoked']['id']}")
    world.clock.us += 61_000_000

    answer = await world.local.delete(f"/sessions/{await session_of(world, 'ann')}")
    assert answer.status == 204
    assert note_of(answer) == (
        "2 API keys from ann still work (revoke each with `everbell credential revoke ID`,"
        f" or on the page API keys): deploy (id {keys['deploy']['id']}),"
        f" büro (id {keys['büro']['id']})"
    )
    assert not (await keys_by_name(world))["deploy"]["archived"]

    await admin.open("sessions")
    page = await admin.press(f"Revoke session {await session_of(world, 'bob')} of bob")
    assert "1 API key from bob still works" in page.text


async def test_every_change_that_ends_a_persons_sessions_names_their_keys(world, site, admin):
    await create_key(await administrator(world, site, "ann"), "ci")
    changed = await world.local.patch("/people/ann", {"role": "viewer"})
    reset = await world.local.post("/people/ann/reset")
    for answer in (changed, reset):
        assert "1 API key from ann still works" in answer.text
    await admin.open("people/ann/reset")
    assert "1 API key from ann still works" in (await admin.press("Create link")).text
    assert "ci (id" in (await world.local.delete("/people/ann")).text

    await administrator(world, site, "ann")  # another person with the same name
    assert (await world.local.delete("/people/ann")).status == 204


async def test_removing_a_person_names_their_open_invitations(world, site):
    async def invite(person, name):
        await person.open("people/new")
        await person.press("Invite", name=name)

    ann = await administrator(world, site, "ann")
    await administrator(world, site, "bob")
    await ann.open("people/bob/reset")
    await ann.press("Create link")
    for name in ("eve", "removed", "replaced"):
        await invite(ann, name)
    await invite(await using(site, await create_key(ann, "ci")), "joe")
    await world.local.delete("/people/removed")
    await world.local.post("/people/replaced/reset")

    note = note_of(await world.local.delete("/people/ann?made_keys=keep"))

    assert "3 invitations from ann still work" in note
    assert note.endswith(": bob, eve, joe")
