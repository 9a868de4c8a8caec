"""The reader's time zone and colors. They are cookies, so that the first paint is right."""

from starlette.responses import Response

from everbell.shapes.times import zone_of
from everbell.web.shared import cookies
from everbell.web.shared.render import THEMES
from everbell.web.shared.visit import Route, Visit, invalid


@Route("POST", "display", is_repeatable=True)
async def choose_display(visit: Visit) -> Response:
    """Remember the time zone and the colors in this browser."""
    zone = visit.text("zone")[:64] or "UTC"
    if zone_of(zone) is None:
        raise invalid("zone", f"`{zone}` is not a time zone", "use a name such as Europe/Berlin")
    response = visit.done("")
    for name, value in ((cookies.ZONE, zone), (cookies.THEME, visit.choice("theme", THEMES, ""))):
        cookies.write(visit.request, response, name, value, lasts_s=cookies.YEAR_S)
    return response
