"""Names the jobs of timers, and recognizes those that earlier imports have stored."""

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from everbell.compat.systemd.jobs import Imported
from everbell.compat.systemd.units import Directories
from everbell.domain.errors import ConflictError
from everbell.importing import live_timers, record
from everbell.importing.live_timers import Timer
from everbell.importing.source_files import read_unit

if TYPE_CHECKING:
    from everbell.shapes.responses import JobJson


DEFAULT = Path("/etc/systemd/system")
_SUFFIX = "-timer"


def doubled_timers(
    fitted: Mapping[Timer, Sequence[dict[str, Any]]], stored: Collection[str]
) -> list[Timer]:
    """Return the timers that get their first job, although they still run on this machine."""
    return [
        timer
        for timer, bodies in fitted.items()
        if not any(body["name"] in stored for body in bodies) and live_timers.is_live(timer)
    ]


def label(timer: Timer) -> str:
    """Return a timer's name in messages and in the record of moves, as in "a.timer of ann"."""
    return record.Original(timer=timer.name, user=timer.user).name


def owner_of(host: str) -> str:
    """Return the owner of the jobs from a machine's timers."""
    return f"systemd:{host}"


def name_jobs(
    imports: Mapping[Timer, Imported],
    names: JobNames,
    recorded_names: Mapping[Timer, Sequence[str]],
) -> None:
    """Set the name of each job in place."""
    names.given.update(name for of_timer in recorded_names.values() for name in of_timer)

    # The system's timers choose first, so they get the plain names.
    for timer in sorted(imports, key=lambda timer: timer.units.account is not None):
        recorded = iter(recorded_names.get(timer, ()))
        for body in imports[timer].bodies:
            body["name"] = next(recorded, "") or names.give(timer, body)


class JobNames:
    """Chooses the names of one import's jobs. A job keeps the name from an earlier import.

    ``backup.timer`` gives ``backup``. If that is taken, ann's timer gives ``ann-backup``. As a last
    resort, ``import machine`` (``is_whole_machine``) appends "-timer".
    """

    def __init__(
        self,
        stored: Mapping[str, JobJson],
        first_names: Mapping[str, str],
        prefix: str | None,
        owner: str,
        *,
        is_whole_machine: bool,
    ) -> None:
        self._stored = stored
        self._first_names = first_names
        self._prefix = prefix
        self._is_whole_machine = is_whole_machine
        self._imported = {name: job for name, job in stored.items() if job["owner"] == owner}
        self._moved_from = _moved_from(self._imported)
        self.given: set[str] = set()
        """The names that jobs of this import already have."""

    def give(self, timer: Timer, body: Mapping[str, Any]) -> str:
        """Choose and reserve the name of one of a timer's jobs. Raises ConflictError."""
        # The stored jobs that could be this timer's come from the timers of the same account, and
        # weren't moved from another timer.
        candidates = {
            name
            for name, job in self._imported.items()
            if is_job_of(timer, job)
            and not self._is_from_other_timer(name, timer)
            and not self._was_named_after_other_timer(name, timer)
        }
        name = self._usual_name(timer, body["name"], candidates)

        unmatched = candidates - self.given
        if name not in unmatched and (earlier := self._earlier_job(timer, body, name, unmatched)):
            name = earlier
        elif self._is_whole_machine and name not in unmatched:
            name = self._free_name(name)
        elif self._was_named_after_other_timer(name, timer):
            message = f"the job `{name}` is from {self._first_names[name]}.timer"
            raise ConflictError(message, hint="add --prefix, or rename that job")
        elif not timer.units.account:
            self._refuse_job_of_user(name, timer)

        if self._is_from_other_timer(name, timer):
            message = f"the job `{name}` was moved from {self._moved_from[name]}"
            raise ConflictError(message, hint="rename that job")
        self.given.add(name)
        return name

    def _earlier_job(
        self, timer: Timer, body: Mapping[str, Any], usual_name: str, unmatched: set[str]
    ) -> str:
        """Return the name of this timer's job if that isn't ``usual_name``; "" = it has none."""
        # An import may have had to add the user or the suffix. Then someone may have renamed it.
        first_names = {usual_name, usual_name + _SUFFIX}
        if timer.units.account:
            first_names.add(_joined(self._prefix, timer.units.user, body["name"]))
        names = sorted(unmatched, key=lambda name: (not self._stored[name]["enabled"], name))
        for name in names:
            if first_names & {name, self._first_names[name]}:
                return name

        # The job may come from an import with another --prefix, or without one.
        for name in names:
            first_name = self._first_names[name]
            is_alike = _work(self._stored[name]) == _work(body)
            if not self._is_whole_machine:  # another directory may have a similar timer
                is_alike &= command_of(self._stored[name]) == command_of(body)
            # If there is a `shop-backup.timer`, `shop-backup` isn't `backup.timer` with a prefix.
            is_of_other = first_name != body["name"] and timer.units.has(f"{first_name}.timer")
            if is_alike and not is_of_other and f"-{first_name}".endswith(f"-{body['name']}"):
                return name
        return ""

    def _was_named_after_other_timer(self, name: str, timer: Timer) -> bool:
        """Return whether a job was renamed, and had the name of another timer before."""
        first_name = self._first_names.get(name, name)
        first_timer = f"{first_name}.timer"
        return first_name != name and first_timer != timer.name and timer.units.has(first_timer)

    def _usual_name(self, timer: Timer, unit_name: str, candidates: set[str]) -> str:
        """Return the name with the prefix, and for a user's timer, with the user if necessary."""
        name = _joined(self._prefix, unit_name)
        name_with_user = _joined(self._prefix, timer.units.user, unit_name)
        belongs_to_other = name in self.given or (name in self._stored and name not in candidates)
        if timer.units.account and (belongs_to_other or name_with_user in self._stored):
            return name_with_user
        return name

    def _free_name(self, name: str) -> str:
        is_taken = name in self._stored or name in self.given
        return name + _SUFFIX if is_taken else name

    def _is_from_other_timer(self, name: str, timer: Timer) -> bool:
        return name in self._moved_from and self._moved_from[name] != label(timer)

    def _refuse_job_of_user(self, name: str, system_timer: Timer) -> None:
        """Raise ConflictError if the name is that of a job from a user's timer.

        Both timers have one owner, so applying the system's would silently overwrite that job.
        """
        job = self._stored.get(name)
        if job is not None and not is_job_of(system_timer, job):
            message = f"the job `{name}` is from a timer of {_user_of_timer(job)}"
            raise ConflictError(message, hint="add --prefix, or rename that job")


def _moved_from(jobs: Mapping[str, JobJson]) -> dict[str, str]:
    """Return the label of the timer that each moved job came from, by the job's name."""
    originals = {job.uuid: original.name for original in record.load() for job in original.jobs}
    return {name: originals[job["uuid"]] for name, job in jobs.items() if job["uuid"] in originals}


def _joined(*parts: str | None) -> str:
    return "-".join(filter(None, parts))


def _work(job: Mapping[str, Any]) -> str:
    """Return a key that is equal for jobs with the same schedule and command."""
    return repr([job["schedule"], *map(job["action"].get, ("argv", "text"))])


def _user_of_timer(job: JobJson) -> str:
    """Return the user whose own timer a job is from; "" for the system's.

    No field stores this. But an import gives a user's service the variables of a user's systemd,
    including XDG_RUNTIME_DIR. Version 1.0 didn't, so its jobs give "" too.
    """
    env = job["action"].get("env", {})
    return str(env.get("LOGNAME", "")) if "XDG_RUNTIME_DIR" in env else ""


def is_job_of(timer: Timer, job: JobJson) -> bool:
    """Return whether a stored job with a timer's name can be from that timer."""
    if user := _user_of_timer(job):
        return user == timer.user
    if timer.units.account is None:
        return True
    # This is a user's timer, and the job looks like the system's. But it may be from version 1.0,
    # which imported a user's timer as that user or as root. Assume so, unless the system has a
    # timer of the same name.
    was_of_user = job["action"].get("env", {}).get("LOGNAME") in {timer.units.user, "root"}
    return was_of_user and not Directories(DEFAULT, read_unit).has(timer.name)


def command_of(job: Mapping[str, Any]) -> str:
    """Return a key that is equal for jobs that run the same command in the same way."""
    action = job["action"]
    fields = [action.get(name) or None for name in ("argv", "text", "cwd")]
    variables = sorted(action.get("env", {}).items())
    return repr([fields, variables])
