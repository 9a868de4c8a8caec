"""An installation that has something for each page of the dashboard. A new route may need more."""

from msgspec.structs import replace

from everbell import __version__
from everbell.domain.cluster.formats import FORMAT
from everbell.domain.times import DAY_US, US, iso
from support.callers.diamond import failed_diamond
from support.contracts.making import decision, end, node
from support.databases.failing import end_queued
from support.databases.owing import OWES_EACH, OWES_LATEST, STEP_US, record_slots

DAILY = "0 6 * * *"


async def seed(site):
    await site.local.post("/projects", {"name": "default"})
    await _past_runs(site)
    await _coming_runs(site)
    await _stopped_jobs(site)
    await _management(site)


async def change(site, path, body=None, method="POST"):
    response = await site.local.request(method, path, body)
    assert response.status < 300, response.text
    return response.data if response.body else None


async def _past_runs(site):
    await failed_diamond(site, gives_up=True)
    once = await site.job("once", schedule=f"@at {iso(site.clock.us + US)}")
    each = await site.job("each", **OWES_EACH)
    latest = await site.job("latest", **OWES_LATEST)
    parked = await site.job("parked", **OWES_LATEST, on_failure={"park_after": 1})
    missed = await site.job("missed", **OWES_LATEST)
    site.clock.us += 3 * STEP_US
    now_us = site.clock.us

    await record_slots(site.store, each["id"], now_us, "failed", "missed", "succeeded")
    await record_slots(site.store, latest["id"], now_us, "succeeded", "failed", "failed")
    await record_slots(site.store, parked["id"], now_us, "failed")
    await record_slots(site.store, missed["id"], now_us, "missed")
    job = await site.store.get_job(once["id"])
    last = replace(decision(job), next_slot_us=None)
    [decided] = await site.store.decide("n1", [last], job.next_slot_us)
    times = {"started_us": job.next_slot_us, "finished_us": job.next_slot_us + 1}
    await site.store.finish([end(decided.runs[0], **times)], now_us)

    await site.job("remind", start_by_url=True)
    await change(site, "/jobs/remind/runs", {"data": {"customer": 6}})
    await end_queued(site.store, now_us)
    site.clock.us += 10 * US


async def _coming_runs(site):
    now_us = site.clock.us
    await site.job("long")
    await change(site, "/jobs/long/runs")
    await site.store.take_queued("n1", now_us, 1)
    await change(site, "/jobs/remind/runs", {"at": "3h", "key": "customer-7"})
    cancelled = await change(site, "/jobs/remind/runs", {"at": "4h"})
    await change(site, f"/runs/{cancelled['id']}/cancel")

    await site.job("moved", schedule=DAILY, tags=["nightly"])
    await change(site, "/jobs/moved/run-instead", {"at": "5h"})
    await change(site, "/jobs/moved/skip-next", {"slot": "tomorrow 06:00"})
    await site.job("edited", schedule=DAILY, action={"kind": "command", "argv": ["true"]})
    await change(site, "/jobs/edited", {"action": {"argv": ["false"]}}, "PATCH")
    await site.job("watched", schedule=DAILY, action={"kind": "external"})
    await site.job("filled", schedule="0 * * * *")
    await change(site, "/jobs/filled/backfill", {"from": iso(now_us - DAY_US // 12), "to": "now"})


async def _stopped_jobs(site):
    await site.job("held", schedule=DAILY)
    await change(site, "/jobs/held/hold", {"reason": "moving"})
    await change(site, "/jobs/held/runs")
    planned = {"scope": "job", "target": "edited", "from": "1d", "until": "1h"}
    await change(site, "/holds", planned)
    await site.job("disabled", schedule=DAILY, enabled=False)
    await site.job("deleted", schedule=DAILY)
    await change(site, "/jobs/deleted?keep=true", method="DELETE")

    await change(site, "/projects", {"name": "shop"})
    await site.job("invoice", schedule="* * * * *", project="shop")
    await change(site, "/holds", {"scope": "project", "target": "shop"})
    site.clock.us += 120 * US


async def _management(site):
    now_us = site.clock.us
    for name, lease_us in (("n1", now_us + 9 * DAY_US), ("n2", now_us + 9 * DAY_US), ("gone", 1)):
        await site.store.heartbeat(
            node(name, lease=lease_us, heartbeat_us=now_us, version=__version__, format=FORMAT)
        )
    await site.store.declare_dead(now_us)
    await change(site, "/nodes/n2/drain", {})
    await change(site, "/agents", {"name": "web1"})

    await change(site, "/projects", {"name": "empty"})
    await change(site, "/projects/shop/hosts", {"allow": ["app:8000"]}, "PATCH")
    await change(site, "/secrets/TOKEN", {"value": "swordfish"}, "PUT")
    uses_secret = {"kind": "command", "argv": ["true"], "env": {"TOKEN": "${secret.TOKEN}"}}
    await site.job("secretive", action=uses_secret)
    await change(site, "/limits/database", {"most": 2}, "PUT")
    await change(site, "/credentials", {"name": "ci"})
    await change(site, "/people", {"name": "colleague", "role": "viewer"})
    await site.job("ops", action={"kind": "notify", "to": ["http://example.com/alerts"]})
