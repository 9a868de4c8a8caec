"""A time outside the years 1 to 9999 is refused, with the name of its parameter."""

import pytest


@pytest.mark.parametrize("time", ["99999999999999d%20ago", "in%2099999999999999d"])
@pytest.mark.parametrize("route", ["/runs?from=", "/runs?to=", "/next-runs?from="])
async def test_a_time_in_a_query_is_refused(world, route, time):
    response = await world.local.get(route + time)

    assert response.status == 400
    assert "is too far from now" in str(response.json())
