"""Rights and sizes are checked before a form is read."""

import dataclasses

import pytest

from everbell.api.app import create_app
from everbell.config.schema import Settings
from everbell.web.app import routes
from everbell.web.shared import forms
from everbell.web.table import ROUTES
from support.callers.visitor import Visitor

POSTED = [route for route in ROUTES if "POST" in route.methods and not route.is_public]
FOR_READERS = {"display", "jobs", "jobs/preview", "password", "sessions/{id}/revoke", "sign-out"}
FOR_READERS |= {"switch"}
"""Forms that a reader may send, or whose rights depend on their fields."""


@pytest.fixture
async def roomy(world):
    """An administrator on a site with the usual limit for bodies."""
    services = dataclasses.replace(world.services, settings=Settings())
    return await Visitor(create_app(services, extra_routes=routes(services))).sign_in(services)


async def test_a_form_is_not_decoded_for_a_person_who_may_not_send_it(with_key, monkeypatch):
    reader = await with_key(scopes=["read"])
    monkeypatch.setattr(forms, "form_fields", lambda *_: pytest.fail("the form was decoded"))
    for route in POSTED:
        if route.path not in FOR_READERS:
            page = await reader.send("POST", f"/ui/{route.path.format(id=1)}", {"name": "x"})
            assert page.status == 403, route.path
            assert "This API key can't" in page.text, route.path


async def test_every_form_refuses_a_long_text_in_an_ordinary_field(roomy):
    for route in POSTED:
        fields = {"reason": "x" * (forms.MAX_FIELD_CHARS + 1)}
        page = await roomy.send("POST", f"/ui/{route.path.format(id=1)}", fields)
        assert page.status == 413, route.path
        assert "16,385 characters long" in page.text, route.path


async def test_the_job_form_keeps_a_text_that_is_too_long(roomy):
    await roomy.open("jobs/new")
    page = await roomy.press("Create job", name="long", argv="true", tags="x," * 10_000)
    assert page.invalid == ["tags"]
    assert "the limit is 16,384" in page.text
    assert "x," * 10_000 in page.html


async def test_a_job_with_longer_texts_than_the_form_takes_can_still_be_edited(world, roomy):
    action = {"kind": "command", "argv": ["true"], "cwd": "/" + "a" * 20_000}
    check = {"kind": "command", "argv": ["test", "a" * 130_000]}
    job = await world.job(action=action, check=check)
    await roomy.open(f"jobs/{job['id']}/edit")
    assert "Saved" in (await roomy.press("Save", description="edited")).text
    saved = (await world.local.get(f"/jobs/{job['id']}")).data
    assert saved["action"] == job["action"]
    assert saved["check"] == job["check"]
    assert saved["description"] == "edited"
