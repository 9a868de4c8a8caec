"""Pages name things, and show first what most jobs need."""

import pytest
from msgspec.structs import replace

from everbell.domain.audit import AuditEntry
from everbell.domain.records import Limit


async def test_the_audit_log_names_what_is_gone_and_finds_it(world, admin):
    await world.job()
    await world.local.post("/holds", {"scope": "job", "target": "nightly"})
    await world.local.delete("/jobs/1")
    await admin.open("people/new")
    await admin.press("Invite", name="ann", role="viewer")
    await admin.open("people/ann/remove")
    await admin.press("Remove")
    old = AuditEntry(at_us=world.clock.us, who="local", what="job.change", kind="job")
    limit = Limit(project_id=1, name="any", most=1)
    await world.store.audited(replace(old, target="9")).set_limit(limit)
    text = (await admin.open("audit")).text
    for it in ("put nightly on hold", "invited ann", "removed ann", "changed a deleted job (id 9)"):
        assert f"local {it}" in text
    text = (await admin.open("audit?target=nightly")).text
    assert "local deleted the job nightly" in text
    assert "local created nightly" in text


@pytest.mark.parametrize(
    ("fields", "opened"),
    [({}, 0), ({"timeout": 60}, 0), ({"exclude": ["--12-25"]}, 1), ({"overlap": "queue"}, 2)],
)
async def test_the_form_opens_only_what_is_set(world, admin, fields, opened):
    await world.job(**fields)
    assert (await admin.open("jobs/1/edit")).html.count(" open>") == opened


async def test_the_form_creates_a_job_with_its_alert_or_neither(world, admin, monkeypatch):
    monkeypatch.setitem(world.services.checks, "notify", lambda _: None)
    await admin.open("jobs/new")
    page = await admin.press("Create job", name="backup", argv="true", mail="nobody")
    assert 'id="mail-field" name="mail"' in page.html.partition("aria-invalid")[0][-200:]
    assert (await world.local.get("/jobs")).data == []
    page = await admin.press("Create job", mail="ops@example.com")
    assert "Alerts backup-alert" in page.text
    await world.local.delete("/jobs/backup")
    await admin.open("jobs/new")
    page = await admin.press("Create job", name="backup", argv="true", mail="dev@example.com")
    assert "backup-alert-" in page.text


async def test_lists_have_tags_and_future_runs_and_take_part_of_a_name(world, admin):
    for name in ("remind-a", "remind-b", "other"):
        await world.job(name=name, schedule=None, tags=["crm"])
        await admin.open(f"jobs/{name}/run-later")
        await admin.press("Run later", at="18:00")
    for path in ("", "jobs"):
        assert (await admin.open(path)).text.count("requested") == 3
    assert "#crm" in admin.page.text
    text = (await admin.open("runs?show=future&job=mind")).text
    assert [it in text for it in ("remind-a", "remind-b", "other")] == [True, True, False]
