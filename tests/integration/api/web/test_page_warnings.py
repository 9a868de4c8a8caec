"""Warnings come apart from the confirmation."""

from everbell.usecases.jobs import job_warnings


async def test_a_warning_is_shown_once_beside_the_confirmation(admin):
    await admin.open("jobs/new")

    page = await admin.press("Create job", name="size", kind="script", text="du /srv")

    assert 'role="status">Created size</p>' in page.html
    assert "Warning: job size stops at the first error" in page.text
    assert "Warning:" not in (await admin.open("jobs/size")).text


async def test_warnings_that_exceed_a_cookie_are_counted(admin, monkeypatch):
    async def long_warnings(*_):
        return [letter * 1000 for letter in "äöü"]

    monkeypatch.setattr(job_warnings, "of_new", long_warnings)
    await admin.open("jobs/new")

    page = await admin.press("Create and run now", name="size", argv="true")

    assert "ää…" in page.text
    assert "2 more warnings" in page.text
