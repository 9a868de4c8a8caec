"""Pages name things, and show first what most jobs need.

`admin` and `world.local` both appear as `local` in the audit log.
"""

import re

import pytest

from everbell.domain.audit import AuditEntry
from everbell.domain.projects.project import Limit


async def hold_and_delete_a_job(world):
    await world.job(name="nightly")
    await world.local.post("/holds", {"scope": "job", "target": "nightly"})
    await world.local.delete("/jobs/nightly")


async def test_the_audit_log_names_a_deleted_job_and_finds_it_by_name(world, admin):
    await hold_and_delete_a_job(world)

    whole_log = await admin.open("audit")
    of_the_job = await admin.open("audit?target=nightly")

    assert "local put nightly on hold" in whole_log.text
    assert "local deleted the job nightly" in of_the_job.text
    assert "local created nightly" in of_the_job.text


async def test_the_audit_log_names_a_removed_person(admin):
    await admin.open("people/new")
    await admin.press("Invite", name="ann", role="viewer")
    await admin.open("people/ann/remove")
    await admin.press("Remove")

    page = await admin.open("audit")

    assert "local invited ann" in page.text
    assert "local removed ann" in page.text


async def test_the_audit_log_shows_the_id_of_a_job_whose_name_is_unknown(world, admin):
    await hold_and_delete_a_job(world)
    entry = AuditEntry(at_us=world.clock.us, who="local", what="job.change", kind="job", target="9")
    # The store writes an entry only together with a change. Any change will do.
    await world.store.audited(entry).set_limit(Limit(project_id=1, name="any", most=1))

    page = await admin.open("audit")

    assert "local changed a deleted job (id 9)" in page.text


def open_sections(page):
    """Return the titles of the collapsible sections that are open."""
    return re.findall(r"<details[^>]* open>\s*<summary>(?:<b>)?([^<]*)", page.html)


@pytest.mark.parametrize(
    ("fields", "sections"),
    [
        ({}, []),
        ({"timeout": 60}, []),  # this field is always visible
        ({"exclude": ["--12-25"]}, ["Holidays and days off"]),
        ({"overlap": "queue"}, ["More settings", "The previous run is still active"]),
    ],
)
async def test_the_form_opens_only_what_is_set(world, admin, fields, sections):
    await world.job(**fields)

    form = await admin.open("jobs/1/edit")

    assert open_sections(form) == sections


@pytest.fixture
def with_alerts(world, monkeypatch):
    monkeypatch.setitem(world.services.checks, "notify", lambda _: None)


async def create_backup(admin, *, mail):
    await admin.open("jobs/new")
    return await admin.press("Create job", name="backup", argv="true", mail=mail)


async def test_the_form_creates_a_job_with_its_alert_or_neither(world, admin, with_alerts):
    refused = await create_backup(admin, mail="nobody")
    assert refused.invalid == ["mail"]
    assert (await world.local.get("/jobs")).data == []

    job_page = await admin.press("Create job", mail="ops@example.com")
    assert "Alerts backup-alert" in job_page.text


async def test_an_alert_gets_a_suffix_if_an_older_alert_has_its_name(world, admin, with_alerts):
    await create_backup(admin, mail="ops@example.com")
    await world.local.delete("/jobs/backup")

    job_page = await create_backup(admin, mail="dev@example.com")

    assert "backup-alert-" in job_page.text


async def add_three_jobs_with_a_deferred_run(world, admin):
    for name in ("remind-a", "remind-b", "other"):
        await world.job(name=name, schedule=None, tags=["crm"])
        await admin.open(f"jobs/{name}/run-later")
        await admin.press("Run later", at="18:00")


async def test_the_lists_of_jobs_show_deferred_runs_and_tags(world, admin):
    await add_three_jobs_with_a_deferred_run(world, admin)

    overview = await admin.open()
    jobs = await admin.open("jobs")

    assert overview.text.count("requested") == 3
    assert jobs.text.count("requested") == 3
    assert "#crm" in jobs.text


async def test_future_runs_are_filtered_by_a_part_of_the_jobs_name(world, admin):
    await add_three_jobs_with_a_deferred_run(world, admin)

    page = await admin.open("runs?show=future&name=mind")

    assert "remind-a" in page.text
    assert "remind-b" in page.text
    assert "other" not in page.text
