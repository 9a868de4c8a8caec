"""Creates the job that checks whether moved crontab lines and timers are still switched off.

``everbell import machine --move`` replaces lines and timers with jobs, and switches these
*originals* off. If one is switched on again ("back"), its command runs twice. If someone deletes
one to stop its command ("gone"), the job still runs it. So a move adds a job that runs ``everbell
doctor --moved`` as root. Its failures reach `status` and the alerts like any others.
"""

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING

import psutil
from msgspec.structs import replace

from everbell.cli.api import Api
from everbell.cli.base import state
from everbell.cli.importing import importing
from everbell.cli.importing.moving import move
from everbell.cli.messages import note, plain, say
from everbell.cli.server import service_host, service_unit
from everbell.client.errors import Conflict, Forbidden, Invalid
from everbell.compat.crontab.names import digest
from everbell.config.service import has_sandbox
from everbell.domain.machines.machines import USER_LABEL
from everbell.domain.messages import Do
from everbell.importing import record

if TYPE_CHECKING:
    from everbell.shapes.responses import JobJson, NodeJson

NAME = "check-moved-originals"
MINUTES = 5
_DESCRIPTION = (
    "Fails if a crontab line or timer that was moved to Everbell is back or gone."
    " Its output has the command that settles it."
)


def obstacle(runner: NodeJson | None) -> str:
    """Return why a node or agent of this machine can't run the check; "" if it can."""
    if runner is None:
        return "no node or agent is running here"

    # The check needs root's rights, to read all crontabs and the record of the moves.
    is_agent = "agent" in runner["roles"]
    if f"{USER_LABEL}=root" in runner["labels"] or (is_agent and _is_roots(runner["pid"])):
        return ""

    # The runner isn't root, so it must be able to switch users. An agent doesn't report that, so
    # assume that it can if it is installed as a service.
    unit = (service_unit.AGENT if is_agent else service_unit.NODE).unit
    can_be_root = unit.is_file() if is_agent else importing.can_run_as(runner, "root")
    if not can_be_root:
        return f"the {'agent' if is_agent else 'node'} can't run commands as root"

    if has_sandbox(unit):
        agent_flag = " --agent" if is_agent else ""
        command = f"everbell service install{agent_flag} --no-sandbox"
        return f"the service's sandbox hides the users' crontabs (`{command}` removes it)"
    return ""


def _is_roots(pid: int) -> bool:
    """Return whether a process runs as root; False if that can't be determined."""
    with contextlib.suppress(psutil.Error):
        return bool(psutil.Process(pid).uids().effective == 0)
    return False


class Watcher:
    """This machine's checking job. One that exists stays as people have edited or disabled it."""

    def __init__(self, api: Api, nodes: Sequence[NodeJson], host: str, project: str | None) -> None:
        self._api = api
        self._nodes = nodes
        self._host = host
        self._project = project

        # Earlier moves have noted the job's uuid in their record, so we find it even after a
        # rename.
        uuids = {original.watcher for original in record.load()}
        self._job = next(filter(None, (move.stored_job(api, uuid) for uuid in uuids)), None)
        self._obstacle = obstacle(move.runner_on(host, nodes))

    @property
    def is_missing(self) -> bool:
        """Whether ``add`` would create the job."""
        return self._job is None and not self._obstacle

    def announce(self) -> None:
        """Say that a move adds the job, or why it can't."""
        if self.is_missing:
            note(
                f"a move adds the job `{self._free_name()}`, which runs as root every {MINUTES}"
                " minutes, and fails if an original is back or gone"
            )
        elif self._job is None:
            _warn(self._obstacle)
        elif not self._job["enabled"]:
            _warn(f"`{self._job['name']}` is disabled")

    def add(self) -> None:
        """Create the job if it is missing, and note its uuid in the record of the moves."""
        if self.is_missing:
            try:
                self._job = self._create()
            except (Conflict, Forbidden, Invalid) as error:
                _warn((error.fields[0] if error.fields else error).message)

        # The record may also have moves to another server, where this uuid means nothing.
        if self._job:
            uuid = self._job["uuid"]
            server = move.server()
            record.save(
                [replace(old, watcher=uuid) if old.is_on(server) else old for old in record.load()]
            )

    def _free_name(self) -> str:
        """Return ``NAME``, with a suffix if a job of another machine or owner has that name."""
        job = self._named(NAME)
        if job is None or job["owner"] == self._owner:
            return NAME
        return f"{NAME}-{digest(self._host)}"

    def _named(self, name: str) -> JobJson | None:
        jobs = importing.stored_jobs(self._api, self._project or "default", {"name": name})
        return jobs[0] if jobs else None

    @property
    def _owner(self) -> str:
        return f"move:{self._host}"

    def _create(self) -> JobJson | None:
        argv = [str(service_host.own_program()), "doctor", "--moved"]
        cwd = "/"
        name = self._free_name()

        # The check reads the moved jobs, so it must open the same database as this command. Give it
        # our settings file, or else our directory.
        if self._api.is_local:
            loaded = state().load(notes=False)
            if loaded.path:
                argv += ["--config", loaded.path]
            else:
                cwd = loaded.directory

        body = {
            "name": name,
            "description": _DESCRIPTION,
            "schedule": f"*/{MINUTES} * * * *",
            "timeout": MINUTES * 60,
            "action": {"kind": "command", "argv": argv, "user": "root", "cwd": cwd},
        }
        importing.bind(self._nodes, [body], self._host)

        request = importing.request_fields(self._project, dry_run=False)
        request |= {"jobs": [body], "owner": self._owner, "prune": False}
        self._api.call("jobs_apply", body=request)
        say(f"added `{name}`; your alerts report when it fails")
        return self._named(name)


def _warn(why: str) -> None:
    say(f"warning: no job will notice an original that is back or gone, because {plain(why)}")
    say(t"  hint: let your monitoring run `{Do('doctor --moved')}` as root")
