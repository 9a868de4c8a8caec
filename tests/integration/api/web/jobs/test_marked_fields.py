"""An error marks the field that caused it."""

import pytest

from everbell.domain.errors import ValidationError

JOB = {"name": "backup", "argv": "true", "mail": "ops@example.com"}


@pytest.fixture
def without_mail_server(world, monkeypatch):
    def refuse(_):
        raise ValidationError("can't send mail to ops@example.com: no mail server")

    monkeypatch.setitem(world.services.checks, "notify", refuse)


@pytest.fixture
def with_mail_server(world, monkeypatch):
    monkeypatch.setitem(world.services.checks, "notify", lambda _: None)


@pytest.mark.usefixtures("without_mail_server")
async def test_a_refused_address_marks_the_mail_field(admin):
    await admin.open("jobs/new")

    page = await admin.press("Create job", **JOB)

    assert page.invalid == ["mail"]


@pytest.mark.usefixtures("with_mail_server")
@pytest.mark.parametrize(
    ("field", "text"),
    [("timezone", "Mars/Base"), ("name", "a\x07"), ("mail", "${secret.HOOK}")],
)
async def test_a_job_with_an_alert_marks_only_the_wrong_field(admin, field, text):
    await admin.open("jobs/new")

    page = await admin.press("Create job", **JOB | {field: text})

    assert page.invalid == [field]


@pytest.mark.usefixtures("without_mail_server")
async def test_a_refused_address_marks_the_addresses_of_an_alert(admin):
    await admin.open("alerts/new")

    page = await admin.press("Create", name="ops", to="ops@example.com")

    assert page.invalid == ["to"]
