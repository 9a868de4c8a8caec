"""The settings of the node that answers."""

from starlette.responses import Response

from everbell.config import toml
from everbell.usecases.server import settings
from everbell.web.shared.render import page
from everbell.web.shared.visit import Route, Visit


@Route("GET", "settings")
async def list_settings(visit: Visit) -> Response:
    """Show the settings, beginning with those that were changed."""
    visible = await settings.visible(visit.services, visit.actor)
    shown = [setting._replace(value=toml.value(setting.value)) for setting in visible]
    return await page(visit, "settings.html", settings=shown)
