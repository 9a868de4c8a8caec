"""Edits of an alert, of its secret and of the settings, each followed by a problem to report."""

from datetime import datetime
from zoneinfo import ZoneInfo

from msgspec.structs import replace

from support.life import faults
from support.life.checker.delivery import EDITED_ALERT
from support.life.checker.record import NEVER, Gap
from support.life.fields import PROJECT
from support.life.step import operation

CANARY = "canary"
"""A job that only fails when these operations need a problem."""
SECRET = "PAGER"
SECRET_URL = "https://pager.example/behind-a-secret"
OUTSIDE_MAIL = "bob@other.example"
ALWAYS = ("https://pager.example/always", "ann@example.com")
OPTIONAL = (SECRET_URL, OUTSIDE_MAIL, "https://pager.example/sometimes")


def _as_written(addresses):
    return [f"${{secret.{SECRET}}}" if address == SECRET_URL else address for address in addresses]


async def begin(life):
    """Create the alert that is edited, its secret, and the canary."""
    addresses = [*OPTIONAL, *ALWAYS]
    life.record.addresses = addresses
    await life.root.api("PUT", f"/secrets/{SECRET}?project={PROJECT}", {"value": SECRET_URL})
    alert = {"kind": "notify", "to": _as_written(addresses), "per_hour": 600}
    call = {"kind": "http", "url": "https://canary.example/"}
    jobs = [
        {"name": EDITED_ALERT, "project": PROJECT, "action": alert},
        {"name": CANARY, "project": PROJECT, "action": call, "retry": {"max": 0}},
    ]
    answer = await life.root.api("POST", "/jobs", jobs)
    assert answer.status < 300, answer.text


def _job(step, name):
    return next(job for job in step.life.record.jobs.values() if job.body["name"] == name)


async def _cause_problem(step):
    """Let the canary fail, and work again."""
    canary = _job(step, CANARY)

    async def run(later):
        await later.send("POST /jobs/{id}/runs", canary.id, {})

    step.world.target.fates[canary.id].append((True, 0))
    await run(step)
    step.afterwards(step.pick(3, 30), run)


async def _edit(step, patch):
    return await step.send("PATCH /jobs/{id}", _job(step, EDITED_ALERT).id, patch)


def _open_gap(step, address, cause):
    """Return the gap that an address has for a cause; None = it has none now."""
    gaps = [gap for gap in step.life.record.gaps if gap.end == NEVER]
    return next((gap for gap in gaps if gap.address == address and gap.cause == cause), None)


def _begin_gap(step, address, cause):
    gap = Gap(address, cause, step.now)
    step.life.record.gaps.append(gap)
    return gap


@operation(needs_job=False)
async def edit_quiet_hours(step, _):
    """Begin quiet hours, and change them before or after their summary."""
    step.as_root()
    began = step.now - 600

    async def set_hours(editor, minutes):
        zone = editor.pick("UTC", "UTC", "Asia/Kolkata")
        first = datetime.fromtimestamp(began, ZoneInfo(zone))
        last = datetime.fromtimestamp(editor.now + 60 * minutes, ZoneInfo(zone))
        quiet = f"{first:%H:%M}-{last:%H:%M}" if minutes else ""
        await _edit(editor, {"action": {"quiet": quiet}, "timezone": zone})
        await _cause_problem(editor)

    await set_hours(step, step.pick(2, 2, 10))
    step.afterwards(step.pick(60, 200, 200), lambda later: set_hours(later, later.pick(0, 2, 5, 5)))


@operation(needs_job=False)
async def edit_message_limit(step, _):
    step.as_root()
    await _edit(step, {"action": {"per_hour": step.pick(30, 120, 600, 3600)}})
    await _cause_problem(step)


@operation(needs_job=False)
async def edit_addresses(step, _):
    step.as_root()
    addresses = [*ALWAYS, *(address for address in OPTIONAL if step.maybe(0.7))]
    step.chance.shuffle(addresses)
    if await _edit(step, {"action": {"to": _as_written(addresses)}}):
        for address in OPTIONAL:
            gap = _open_gap(step, address, "removed")
            if gap is None and address not in addresses:
                _begin_gap(step, address, "removed")
            elif gap is not None and address in addresses:
                gap.end = step.world.now()
    await _cause_problem(step)


@operation("DELETE /secrets/{id}", needs_job=False)
async def break_secret(step, route):
    """Delete the secret of an address, limit it, or give it a useless value, for a while."""
    step.as_root()
    if _open_gap(step, SECRET_URL, "secret"):
        return
    query = f"project={PROJECT}"
    gap = _begin_gap(step, SECRET_URL, "secret")

    async def restore(later):
        body = {"value": SECRET_URL, "hosts": []}
        assert await later.send("PUT /secrets/{id}", SECRET, body, query=query)
        gap.end = later.world.now()

    if step.maybe():
        await step.send(route, SECRET, query=f"{query}&force=true")
    else:
        body = step.pick({"value": "not an address"}, {"value": SECRET_URL, "hosts": ["x.example"]})
        await step.send("PUT /secrets/{id}", SECRET, body, query=query)
    await _cause_problem(step)
    step.afterwards(step.duration(), restore)


@operation(needs_job=False)
async def limit_recipients(step, _):
    """Restart the nodes with a setting that refuses one mail address, and later without it."""
    step.as_root()
    if _open_gap(step, OUTSIDE_MAIL, "settings"):
        return
    gap = _begin_gap(step, OUTSIDE_MAIL, "settings")

    async def restart_with(operator, recipients):
        world = operator.world
        notifications = replace(world.settings.notifications, recipients=recipients)
        world.settings = replace(world.settings, notifications=notifications)
        operator.tell(f"notifications.recipients = {list(recipients)}")
        await faults.interrupt(operator, "limit_recipients", world.nodes(), 1)

    async def restore(later):
        await restart_with(later, ())
        gap.end = later.world.now()

    await restart_with(step, ("*@example.com",))
    # The checker only judges problems that begin a while after a start.
    step.afterwards(150, _cause_problem)
    step.afterwards(150 + step.duration(), restore)
