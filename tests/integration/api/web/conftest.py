"""The dashboard on the API's test world, and a person who is signed in as administrator."""

import pytest

from everbell.api.app import create_app
from everbell.web.app import routes
from support.callers.visitor import Visitor


@pytest.fixture
def site(world, wait_for_results):
    return create_app(world.services, extra_routes=routes(world.services))


@pytest.fixture
async def admin(world, site):
    return await Visitor(site).sign_in(world.services)


@pytest.fixture
def with_key(world, site):
    """Return a function that signs in with a new key; it takes the fields of a credential."""

    async def sign_in(**credential):
        made = (await world.local.post("/credentials", credential)).data
        person = Visitor(site)
        await person.open()
        await person.press("Sign in with the key", key=made["api_key"], secret=made["api_secret"])
        person.key = made
        return person

    return sign_in
