"""Decides which lines would run twice after an import: under this machine's cron, and as a job."""

from typing import NamedTuple

from everbell.compat.crontab import live
from everbell.domain.amounts import some
from everbell.usecases.importing.crontab_jobs import Body, Fitted

_SHOWN = 3


class Doubled(NamedTuple):
    """The jobs whose lines cron still runs, and the crontabs that have these lines."""

    names: list[str]
    places: list[str]

    @property
    def message(self) -> str:
        """What would run twice, and where cron reads it."""
        names = some([f"`{name}`" for name in self.names], _SHOWN)
        lines, they = ("line", "it") if len(self.names) == 1 else ("lines", "they")
        places = some(self.places, _SHOWN)
        return f"cron still runs the {lines} of {names} from {places}, so {they} would run twice"


def doubled_lines(fitted: Fitted) -> Doubled | None:
    """Return the jobs that would start to run a line that cron still runs; None = none.

    Call it only if the jobs will run on this machine. It blocks while it reads cron's files.
    """
    if not fitted.starting:
        return None
    lines = live.live_lines()
    users = {body["name"]: _user_of_line(body) for body in fitted.bodies}
    places = {
        name: lines.place_of(entry.text, users[name], fitted.owner.path)
        for name, entry in fitted.starting.items()
    }
    names = [name for name, place in places.items() if place]
    return Doubled(names, sorted({places[name] for name in names})) if names else None


def _user_of_line(body: Body) -> str:
    """Return the name of the user from whose crontab a job's line is; "" = unknown."""
    user: str = body["action"].get("user") or ""
    # A job gets root by default when root imports a copy, which can be of anyone's crontab.
    return "" if user == "root" or user.isdigit() else user
