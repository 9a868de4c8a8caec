"""What users do: a generator for each purpose, with all the routes that serve it."""

import json
import re
from urllib.parse import urlencode

from support.callers.visitor import Shown
from support.life import tables
from support.life.checker.history import DERIVED, WORK
from support.life.checker.record import NEVER, UNFINISHED, History
from support.life.fields import FIELDS, LIMIT, NAMES, ORDINARY, PROJECT, SECRET, iso, schedule
from support.life.step import is_web, operation
from support.life.users import ROLES, Client

CHOICES = ("skip", "once", "each")
ABSENCES = (20, 60)

# --- definitions ---------------------------------------------------------------------------------


def _values(step):
    """Return some fields. A favoured one is in the plan several times, and so has more chances."""
    names = dict.fromkeys(field for field in step.life.plan.fields if step.maybe(0.25))
    return {name: FIELDS[name](step) for name in names}


def _whole(step, name):
    body = {"schedule": schedule(step), **_values(step)}
    counts_days = "days at" in f"{body['schedule']} {body.get('override')}"
    if counts_days and not body.get("start_at"):
        body["start_at"] = iso(step.now)
    body["action"] = step.action(["command", "script"] if body.get("run_on") else None)
    return {key: value for key, value in body.items() if value is not None} | {
        "name": name,
        "project": PROJECT,
    }


def _definition(body):
    return {name: value for name, value in body.items() if name not in DERIVED}


async def _store(step, route, body):
    if route != "POST /apply":
        return await step.send(route, step.job and step.job.id, body)
    owner = body.pop("owner", "")
    return await step.send(
        route, "", {"jobs": [body], "owner": owner, "prune": False, "take_over": True}
    )


async def _fill_in(step, route, page, button, typed):
    """Send a form of the dashboard with its own values, except those that are typed."""
    forms = Shown(page, await step.client.page(page)).forms
    fields = {}
    for name, value in next(
        (form["fields"] for form in forms if button in str(form["buttons"])), ()
    ):
        fields.setdefault(name, []).append(value or "")
    return await step.send(route, step.job and step.job.id, fields | typed, shown=typed)


@operation("POST /jobs", "POST /apply", "POST /ui/jobs/new", needs_job=False)
async def create(step, route):
    """Fill the step's place."""
    life = step.life
    if step.job is not None:
        return await edit(step, step.route("PUT /jobs/{id}", "POST /apply"))
    name = next(
        candidate
        for candidate in (NAMES[step.place], *NAMES)
        if all(candidate != job.body["name"] for job in life.jobs())
    )
    body = _whole(step, name)
    if is_web(route) and step.number > len(life.places):
        url = f"https://shop.example/{step.marker()}"
        when = body.get("schedule")
        typed = {"name": name, "project": PROJECT, "kind": "http", "url": url}
        typed |= {"when": "cron" if when else "none", "cron": when or ""}
        body = {}
        done = await _fill_in(step, route, "jobs/new", "Create", typed)
    else:
        done = await _store_valid(step, "POST /jobs" if is_web(route) else route, body)
    if done:
        job = life.record.jobs[max(life.record.jobs)]
        life.places[step.place] = job.id
        step.expect(job, route, body)
    return None


async def _store_valid(step, route, body):
    """Store a job. If it is refused, remove the fields that the error names, and try again."""
    while not (done := await _store(step, route, body)):
        named = set(re.findall(r'"pointer":"(?:/jobs)?(?:/0)?/(\w+)', step.answer.text))
        if not (named := (named & body.keys()) - {"name", "action"}):
            break
        for name in named:
            del body[name]
    return done


@operation("PATCH /jobs/{id}", "PUT /jobs/{id}", "POST /apply", "POST /ui/jobs/{id}/edit", weight=8)
async def edit(step, route):
    fields = step.life.plan.fields
    unused = [field for field in fields if field not in step.world.used] if step.maybe(0.3) else []
    name = step.pick(*unused or fields)
    patch = {name: FIELDS[name](step)}
    has_form = step.job.body["action"]["kind"] != "notify"
    if is_web(route) and has_form and (typed := _typed(name, patch[name])) is not None:
        done = await _fill_in(step, route, f"jobs/{step.job.id}/edit", "Save", typed)
    elif is_web(route) or step.maybe(0.6):
        route = step.route("PATCH /jobs/{id}")
        done = await step.send(route, step.job.id, patch)
    else:
        route = step.route("PUT /jobs/{id}", "POST /apply")
        old = await step.client.api("GET", f"/jobs/{step.job.id}")
        body = _definition(old.data if old.status == 200 else {}) | {"project": PROJECT} | patch
        body |= (
            {"renamed_from": step.job.body["name"]} if "name" in patch and "apply" in route else {}
        )
        done = await _store(
            step, route, {key: value for key, value in body.items() if value is not None}
        )
    if done:
        step.expect(step.job, route, patch)


@operation("PATCH /jobs/{id}", weight=3)
async def change_kind(step, route):
    """Let the administrator make a job, and so those before it, take more rights for a while."""

    async def give(later, kinds, job=step.job):
        patch = {"action": later.action(kinds), "check": None}
        if await later.send(route, job.id, patch):
            later.expect(job, route, patch)

    step.as_root()
    if step.job.body["action"]["kind"] in ORDINARY:
        await give(step, [kind for kind in step.life.plan.kinds if kind not in ORDINARY])
    # Versions that only exist meanwhile have never been open to other users.
    name = step.job.body["name"]
    before = [
        job for job in step.life.jobs() if any(link["job"] == name for link in job.body["then"])
    ]
    for job in before[:1] * step.pick(0, 0, 2):
        await give(step, ["http"], job)
    step.afterwards(step.pick(3, 3, 10, 60), lambda later: give(later, ["http"]))


async def _make_external(step, route):
    await _fill_in(step, route, f"jobs/{step.job.id}/edit", "Save", {"kind": "external"})


def _typed(name, value):
    """Return a change as a person types it into the form; None = this test can't."""
    if name in {"name", "description", "timezone", "overlap", "delivery", "run_on", "on_day_off"}:
        return {name: value or ""}
    if name in {"exclude", "tags", "limits"}:
        return {name: "\n".join(value)}
    if name == "expect" and value and "text" in value:
        return {"expect_text": value["text"][0]}
    if name == "data":
        return {name: json.dumps(value)}
    if name == "then":
        return {
            name: "".join(f"{link['job']} on {link['on']} after {link['delay']}s" for link in value)
        }
    if name == "schedule":
        return {"when": "cron" if value else "none", "cron": value or ""}
    return None


@operation("PUT /jobs/{id}", "POST /apply", weight=2)
async def replace(step, route):
    body = _whole(step, step.job.body["name"])
    if await _store_valid(step, route, body):
        step.expect(step.job, route, body)


@operation("POST /ui/jobs/{id}/override", "POST /ui/selected/tag")
async def adjust(step, route):
    fields = {"override": FIELDS["override"](step) or "", "job": step.job.id, "tags": "red"}
    await step.send(route, step.job.id, fields)


@operation(
    "POST /ui/jobs/{id}/start-url",
    "POST /ui/jobs/{id}/remove-start-url",
    "POST /ui/jobs/{id}/ping-url",
)
async def change_url(step, route):
    if "ping" in route and step.job.body["action"]["kind"] != "external":
        await step.prepare(_make_external, "POST /ui/jobs/{id}/edit")
    await step.send(route, step.job.id)


@operation("DELETE /jobs/{id}", "POST /ui/jobs/{id}/delete", "POST /ui/selected/delete")
async def delete(step, route):
    await step.send(route, step.job.id, {"job": step.job.id} if is_web(route) else None)


@operation("DELETE /finished-jobs", "POST /ui/finished/delete", needs_job=False)
async def delete_finished(step, route):
    """Clean up, which must spare every job that repeats."""
    jobs = list(step.life.jobs())
    await step.send(route)
    for body in (job.body for job in jobs if job.deleted != NEVER and "copy_of" not in job.body):
        assert not body["repeat"] or "@at" in (body["override"] or body["schedule"]), body


@operation(
    "POST /projects/{id}/signing-secret/rotate", "POST /ui/projects/{id}/rotate", needs_job=False
)
async def rotate_signing_secret(step, route):
    await step.send(route, PROJECT, {"grace": step.pick(0, 86_400)})


@operation(
    "POST /jobs/{id}/restore", "POST /ui/jobs/{id}/restore", "POST /ui/jobs/{id}/undo", weight=3
)
async def restore(step, route):
    """Go back to a version. A user with fewer rights may try several."""
    for _ in range(step.pick(1, 6) if step.user.level < 2 else 1):
        await _restore(step, route)


async def _restore(step, route):
    job = step.job
    with_action = step.maybe(0.7)
    earlier = step.pick(*job.versions[-2:-1] * 3, *job.versions[-20:]).body
    body = {"version": earlier["version"], "with_action": with_action}
    if "undo" in route:
        body = {"version": step.pick(job.body["version"], earlier["version"])}
    elif is_web(route):
        body["with_action"] = "yes" if with_action else ""
    query = f"version={body['version']}" if is_web(route) else ""
    if await step.send(route, job.id, body, query=query) and "undo" not in route:
        kept = {"owner", "start_by_url", "start_url_number", *(() if with_action else WORK)}
        fields = {name: value for name, value in _definition(earlier).items() if name not in kept}
        step.expect(job, route, fields, is_generated=False)


@operation("DELETE /jobs/{id}/earlier-actions", "POST /ui/jobs/{id}/erase-actions")
async def erase(step, route):
    await step.send(route, step.job.id)


async def _switch(step, route, what):
    body = {"action": what, "jobs": [step.job.id]} if "batch" in route else None
    await step.send(route, step.job.id, {"do": what, "job": step.job.id} if is_web(route) else body)


@operation(
    "POST /jobs/{id}/disable", "POST /batch/changes", "POST /ui/jobs", "POST /ui/selected/disable"
)
async def disable(step, route):
    await _switch(step, route, "disable")
    step.afterwards(
        step.pick(30, step.duration()),
        lambda later: enable(later, later.route("POST /jobs/{id}/enable", "POST /ui/jobs")),
    )


@operation("POST /jobs/{id}/enable", "POST /batch/changes", "POST /ui/jobs")
async def enable(step, route):
    await _switch(step, route, "enable")


@operation("POST /jobs/{id}/resolve", "POST /ui/jobs/{id}/resolve")
async def resolve(step, route):
    job = step.runner()
    if await step.send(route, job.id):
        job.resolves.append(step.world.now())


# --- holds and runs ------------------------------------------------------------------------------


@operation(
    "POST /jobs/{id}/hold", "POST /holds", "POST /batch/changes", "POST /ui/holds/new", weight=2
)
async def hold(step, route):
    seconds = step.duration()
    known = set(step.life.record.holds)
    body = {"reason": step.marker()}
    if has_end := step.maybe(0.3):
        until = step.now + seconds
        until += (33 - until) % 60
        body |= {"until": iso(until), "then": step.pick(*CHOICES)}
        step.world.stop_at(until)
        step.life.look_after(until - step.now + 720)
    scope = step.pick("job", "job", "project", "all")
    if is_web(route):
        body |= {"job": step.job.id, "scope": scope, "ends": "until" * has_end}
    elif route == "POST /holds":
        body |= {"scope": scope, "target": {"job": step.job.id, "project": PROJECT}.get(scope)}
    elif "batch" in route:
        body |= {"action": "hold", "jobs": [step.job.id]}
    await step.send(route, step.job.id, body)
    for key in set(step.life.record.holds) - known if not has_end else ():
        step.afterwards(
            seconds, lambda later, key=key: release(later, later.route(*_RELEASES[:2]), key)
        )


@operation("POST /holds", "POST /ui/holds/new")
async def plan_hold(step, route):
    start = round(step.now + step.duration()) + 1
    start += -start % 60  # slots are due at whole minutes, so one may be exactly at the start
    until = start + step.duration()
    until += (33 - until) % 60
    scope = step.pick("job", "job", "project", "all")
    body = {"scope": scope, "from": iso(start), "until": iso(until), "then": step.pick(*CHOICES)}
    if is_web(route):
        body |= {"job": step.job.id, "ends": "until"}
    else:
        body["target"] = {"job": step.job.id, "project": PROJECT}.get(scope)
    step.world.stop_at(start)
    step.world.stop_at(until)
    step.life.look_after(until - step.now + 720)
    await step.send(route, step.job.id, body)


@operation("POST /holds/{id}/release", "POST /ui/holds/{id}/cancel")
async def cancel_plan(step, route):
    await step.prepare(plan_hold, "POST /ui/holds/new")
    plans = [key for key, hold in step.life.record.holds.items() if hold.begin > step.now]
    if plans:
        await step.send(route, step.pick(*plans), {})


_RELEASES = ("POST /holds/{id}/release", "POST /ui/holds/{id}/release", "POST /ui/selected/release")


def _active_holds(step):
    holds = step.life.record.holds
    return [key for key, hold in holds.items() if hold.end > step.now and not hold.is_plan]


@operation(*_RELEASES)
async def release(step, route, key=None):
    if key is None and not _active_holds(step):
        await step.prepare(hold, "POST /ui/holds/new")
    held = _active_holds(step)
    if held and (key is None or key in held):
        choice = step.pick(*CHOICES, "once")
        body = {"missed": choice} | ({"job": step.job.id} if "selected" in route else {})
        await step.send(route, key or step.pick(*held), body, choice=choice)


def _parameters(step, route):
    if step.maybe(0.4):
        return {}
    if is_web(route):
        return step.pick({"data": f'"{step.marker()}"'}, {"args": step.marker()})
    text = step.marker()
    return step.pick(
        *[{"data": text}] * 4, {"args": [text]}, {"env": {"K": text}}, {"kwargs": {"k": text}}
    )


@operation(
    "POST /jobs/{id}/runs", "POST /batch/runs", "POST /ui/jobs/{id}/run", "POST /ui/jobs", weight=4
)
async def run(step, route):
    key = step.job and step.runner().id
    keys = [job.id for job in step.life.jobs()]
    body = {"POST /batch/runs": {"jobs": keys}, "POST /ui/jobs": {"do": "run", "job": keys}}.get(
        route
    )
    await step.send(route, key, body or {"reason": step.marker(), **_parameters(step, route)})


@operation("POST /jobs/{id}/runs", "POST /ui/jobs/{id}/run-later", weight=2)
async def run_later(step, route):
    body = {"at": iso(step.now + step.duration()), **_parameters(step, route)}
    await step.send(route, step.runner().id, body)


@operation("POST /runs/{id}/cancel", "POST /ui/runs/{id}/cancel", weight=2)
async def cancel(step, route):
    if not step.row(lambda run: run.closed == NEVER):
        await step.prepare(run_later, "POST /ui/jobs/{id}/run-later")
    if (row := step.row(lambda run: run.closed == NEVER)) and await step.send(route, row.id):
        row.is_cancelled_by_user = True


@operation(
    "POST /runs/{id}/retry", "POST /ui/runs/{id}/retry", "POST /ui/runs/{id}/repair", weight=2
)
async def retry(step, route):
    if row := step.row(lambda run: run.last.state not in UNFINISHED):
        await step.send(route, row.id, None if is_web(route) else {"downstream": step.maybe()})
        new = (run for _, run in step.changed if run.trigger == "retry" and run.seen >= step.now)
        step.life.record.retries |= {run.id: step.user for run in new}


@operation("POST /jobs/{id}/runs", weight=2)
async def fail_requests(step, route):
    """Let runs with their own input fail, and deal with them after a while."""
    job = step.runner()
    for _ in range(step.pick(1, 2)):
        body = {"data": step.marker()} | ({"at": iso(step.now + 1)} if step.maybe() else {})
        step.world.target.fates[job.id].append((True, 0))
        await step.send(route, job.id, body)
    step.afterwards(
        step.pick(5, step.duration()), lambda later: retry_failed(later, later.route(*_RETRIES))
    )


_RETRIES = ("POST /failed-work/retry", "POST /ui/failed/retry")


@operation(*_RETRIES, weight=2)
async def retry_failed(step, route):
    """Retry all failed work, at times twice. Nobody vouches for its input."""
    body = {"include": step.pick([], ["at_most_once", "stopped"])}
    body |= {"job": step.job.id} if step.maybe(0.3) else {}
    for _ in range(step.pick(1, 2)):
        await step.send(route, "", body)
        for _, row in step.changed:
            row.is_resent |= len(row.phases) == 1 and row.seen >= step.now and "-r" in row.id


@operation("POST /failed-work/dismiss", "POST /ui/failed/dismiss")
async def dismiss_failed(step, route):
    if await step.send(route, "", {"job": step.job.id}):
        for job in step.family():
            job.dismissals.append(step.world.now())


@operation("POST /failed-work/scan", needs_job=False)
async def scan_failed(step, route):
    await step.send(route, "", {})


@operation("POST /jobs/{id}/backfill", "POST /ui/jobs/{id}/backfill")
async def backfill(step, route):
    chosen_s = min(4 * step.duration(), 250_000)
    job_id = step.runner().id
    # A range without a slot is refused, so then reach further back.
    for back_s in (chosen_s, chosen_s + 600, chosen_s + 86_400):
        body = {"from": iso(step.now - back_s), "to": iso(step.now)}
        answer = await step.send(route, job_id, body)
        if "has no slot" not in step.answer.text:
            break
    # The dashboard first shows the runs, and starts them when its form is sent again.
    if answer and (shown := re.search(r'name="shown" value="(\w+)"', answer.text)):
        await step.send(route, job_id, body | {"shown": shown[1]})


@operation("POST /jobs/{id}/backfill/cancel", "POST /ui/jobs/{id}/cancel-backfill")
async def cancel_backfill(step, route):
    await step.send(route, step.runner().id, {})


@operation(
    "POST /jobs/{id}/skip-next", "POST /jobs/{id}/run-instead", "POST /ui/jobs/{id}/skip", weight=2
)
async def skip(step, route):
    job = step.runner()
    body = {"reason": step.marker()}
    if "instead" in route or (is_web(route) and step.maybe()):
        body["at"] = iso(step.now + step.pick(5, step.duration()))
    if await step.send(route, job.id, body):
        job.skips.append(step.world.now())


@operation("POST /jobs/{id}/unskip")
async def undo_skip(step, route):
    job = step.runner()
    if await step.send("POST /jobs/{id}/skip-next", job.id, {"reason": step.marker()}):
        job.skips.append(step.world.now())
    await step.send(route, job.id, {})


@operation(*tables.URL_ROUTES, weight=3, needs_job=False)
async def use_urls(step, _):
    """Call the URLs that a user has seen, even one who was removed since."""
    client = step.pick(*step.life.users, step.client)
    if step.pace.name == "everything" and step.job and not client.urls:
        client = step.client
        await step.send("PATCH /jobs/{id}", step.job.id, {"start_by_url": True})
    for url, step.user in list(client.urls.items())[-4:]:
        routes = [path for path in tables.URL_ROUTES if url[:5] in path]
        route = step.pick(*[path for path in routes if path not in step.world.used] or routes)
        method, path = route.replace("{event}", step.pick("0", "fail", "log", "start")).split()
        path = path.replace("{id}", url.rpartition("/")[2])
        text = step.marker().encode()
        answer = await Client(step.world, "anyone", "viewer").send(method, path, chunks=[text])
        step.tell(f"{client.name}: {method} {path} {text.decode()} -> {answer.status}")
        if answer.status == 404:
            del client.urls[url]
        if answer.status < 300:
            step.world.used |= {route, "use_urls"}
            step.world.stay(3)  # another node may have to poll for a ping


async def try_out(step, _):
    """Run all jobs, and call their URLs, as users do after a change.

    What a user with fewer rights has left behind only matters when a job gets stronger.
    """
    if step.job and step.has_left_traces:
        names = {link["job"] for link in step.job.body["then"]}
        followers = [job for job in step.life.jobs() if job.body["name"] in names]
        step.job = step.pick(*followers or [step.job])
        await change_kind(step, "PATCH /jobs/{id}")
    await use_urls(step, "")
    step.as_root()
    await run(step, "POST /batch/runs")


@operation("GET", weight=3)
async def read(step, _):
    """Read the job, its history, and a few of all other reading routes."""
    job = step.job
    client = step.client
    path = f"/jobs/{job.id}/versions?actions=true"
    step.life.record.histories.append(
        History(step.now, job.id, (await step.life.root.get(path)).data)
    )
    row = step.row(lambda _: True)
    keys = {"runs": row.id if row else "1-1", "limits": LIMIT, "secrets": SECRET}
    keys |= {"jobs": job.id, "projects": PROJECT, "holds": max(step.life.record.holds, default=1)}
    query = urlencode(
        {"job": job.id, "project": PROJECT, "version": step.pick(*job.versions).body["version"]}
    )
    routes = [path for path in tables.READING if client.key or is_web(path)]
    own = (
        ["GET /jobs/{id}", f"GET {path}"]
        if client.key
        else ["GET /ui/jobs/{id}", "GET /ui/jobs/{id}/history"]
    )
    for route in (*own, *step.chance.sample(routes, 3)):
        first = route.removeprefix("GET /").removeprefix("ui/").partition("/")[0]
        target = route.removeprefix("GET ").replace("{id}", str(keys.get(first, 1)))
        if is_web(route):
            await client.page(f"{target.removeprefix('/ui/')}?{query}")
        else:
            await client.api(
                "GET", target + f"?project={PROJECT}" * (first in {"limits", "secrets"})
            )
    step.world.used.add("read")
    step.tell(f"{client.name} reads job {job.id}")


# --- users, secrets and limits -------------------------------------------------------------------


def _key_in(text):
    return re.search(r"eb_\w+", text)[0], re.search(
        r'(?:"api_secret":"|API_SECRET=)([\w-]+)', text
    )[1]


async def admit(step, role, project, route):
    """Invite a person, or create a key."""
    client = Client(step.world, f"{role[:3]}{len(step.life.users)}", role, project)
    is_person = "people" in route
    body = {"name": client.name, **({"role": role} if is_person else {"scopes": ROLES[role]})}
    if answer := await step.send(route, "", body | ({"project": project} if project else {})):
        listed = await step.life.root.get("/people" if is_person else "/credentials")
        client.id = next(entry["id"] for entry in listed.data if entry["name"] == client.name)
        step.life.users.append(client)
        if is_person:
            await client.accept(answer.text)
        else:
            client.key = _key_in(answer.text)


_ADMISSIONS = (
    "POST /people",
    "POST /ui/people/new",
    "POST /credentials",
    "POST /ui/credentials/new",
)


@operation(*_ADMISSIONS, needs_job=False)
async def add_user(step, route):
    step.as_root()
    if sum(not user.is_removed for user in step.life.users) < 3:
        await admit(
            step, step.pick("operator", "operator", "developer"), step.pick(None, PROJECT), route
        )


def _about_user(step, routes):
    """Return a user, and the one of the routes that fits them."""
    step.as_root()
    if users := [user for user in step.life.users if not user.is_removed]:
        client = step.pick(*users)
        return client, step.route(
            *(path for path in routes if ("people" in path) == (not client.key))
        )
    return None, ""


_ROLES = ("PATCH /people/{id}", "POST /ui/people/{id}/edit")
_ROLES += ("PATCH /credentials/{id}", "POST /ui/credentials/{id}/edit")
_REMOVALS = ("DELETE /people/{id}", "POST /ui/people/{id}/remove")
_REMOVALS += ("DELETE /credentials/{id}", "POST /ui/credentials/{id}/revoke")
_RENEWALS = ("POST /people/{id}/reset", "POST /ui/people/{id}/reset")
_RENEWALS += ("POST /credentials/{id}/rotate", "POST /ui/credentials/{id}/rotate")


@operation(*_ROLES, needs_job=False)
async def change_role(step, _):
    """Give a user another role for a while."""
    client, route = _about_user(step, _ROLES)

    async def give(later, role):
        if await later.send(
            route, client.id, {"scopes": ROLES[role]} if client.key else {"role": role}
        ):
            client.role = role
            client.cookies = {}

    if client and client.role == client.usual_role:
        usual = client.role
        step.has_edited = True
        step.has_left_traces = True
        await give(step, step.pick("viewer", "viewer", "developer"))
        step.afterwards(step.pick(*ABSENCES), lambda later: give(later, usual))


@operation(*_REMOVALS, needs_job=False)
async def remove_user(step, _):
    """Remove a user. After a while, another one takes their place."""
    client, route = _about_user(step, _REMOVALS)
    if client and await step.send(route, client.id):
        client.is_removed = True
        step.has_edited = True
        step.has_left_traces = True
        ways = [path for path in _ADMISSIONS if ("people" in path) == (not client.key)]
        await step.life.advance_to(step.now + step.pick(0, 3700))  # nodes clean up hourly
        step.afterwards(
            step.pick(*ABSENCES),
            lambda later: admit(later, client.usual_role, client.project, later.route(*ways)),
        )


@operation(*_RENEWALS, needs_job=False)
async def renew_access(step, _):
    client, route = _about_user(step, _RENEWALS)
    if client and (answer := await step.send(route, client.id, client.key and {"grace": 0})):
        if client.key:
            client.key = (client.key[0], _key_in(answer.text)[1])
        else:
            await client.accept(answer.text)


@operation(
    "PUT /secrets/{id}",
    "POST /secrets/{id}/rotate",
    "POST /ui/secrets/new",
    "POST /ui/secrets/rotate",
    needs_job=False,
)
async def set_secret(step, route):
    body = {"value": f"{step.marker('secret')}-long-enough"} | (
        {"name": SECRET} if is_web(route) else {}
    )
    await step.send(route, SECRET, body, query=f"project={PROJECT}")


@operation("PUT /limits/{id}", "POST /ui/limits/set", needs_job=False)
async def set_limit(step, route):
    body = {"most": step.pick(1, 2)} | ({"name": LIMIT} if is_web(route) else {})
    await step.send(route, LIMIT, body, query=f"project={PROJECT}")
