"""Runs jobs with the tag ``@reboot`` once for each boot of a machine."""

import contextlib
import logging
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from everbell.core.lookup import all_jobs
from everbell.domain import meta_keys
from everbell.domain.agents.agents import Agent, agent_runs
from everbell.domain.errors import UserError
from everbell.domain.job import Job
from everbell.domain.jobs.tags import AT_BOOT, runs_at_boot
from everbell.domain.machines.machines import matches
from everbell.domain.run import RunKey
from everbell.domain.times import US
from everbell.ports.store import JobFilter
from everbell.usecases import holds
from everbell.usecases.context import Services
from everbell.usecases.machines.machines import update_copies
from everbell.usecases.runs import runs

log = logging.getLogger(__name__)

FILE_NAME = ".everbell-boot"
"""Has the id of the last boot. The ledger alone would forget it when old runs are deleted."""
BOOT_GAP_US = 10 * US
"""A further boot that an agent reports within this time is ignored. Each boot queues the jobs
again, so this limits how often an agent can cause that."""


class Boot(NamedTuple):
    """A start of a machine."""

    id: str
    at_us: int


def this_boot(proc: Path = Path("/proc")) -> Boot | None:
    """Return this machine's boot; None = the system doesn't tell, as on macOS."""
    try:
        kernel_boot_id = (proc / "sys/kernel/random/boot_id").read_text().strip()
        _, _, after_btime = (proc / "stat").read_text().partition("\nbtime ")
        seconds = after_btime.split()[0]
    except OSError, IndexError:
        return None
    # A container with its own systemd boots later than its kernel, and can do so again.
    systemd = proc.parent / "run/systemd"
    with contextlib.suppress(OSError):
        if (systemd / "container").exists():
            began_s = int((systemd / "inaccessible").lstat().st_mtime)  # made once, by each boot
            return Boot(f"{kernel_boot_id}+{began_s}", began_s * US)
    return Boot(kernel_boot_id, int(seconds) * US)


async def start_jobs(
    services: Services, labels: Collection[str], directory: Path, boot: Boot
) -> None:
    """Queue a run of each job of this machine that existed at the boot. Raises StoreError, OSError.

    The run's key comes from the boot, so a second node or a crash midway queues none twice.
    """
    boot_file = directory / FILE_NAME
    own_jobs = await _own_jobs(services, lambda job: matches(job.definition.run_on, labels))
    if not own_jobs or _is_recorded(boot_file, boot):
        return
    await _queue(services, own_jobs, boot)
    boot_file.write_text(f"{boot.id}\n")


def _is_recorded(boot_file: Path, boot: Boot) -> bool:
    if not boot_file.exists():
        return False
    recorded_id = boot_file.read_text(errors="replace").strip()
    # Version 1.1 recorded only the kernel's part of a container's boot.
    is_same_kernel = boot.id.startswith(f"{recorded_id}+")
    return recorded_id == boot.id or (
        is_same_kernel and boot_file.stat().st_mtime * US >= boot.at_us
    )


async def start_agent_jobs(services: Services, agent: Agent, boot_id: str, ago_s: float) -> None:
    """Queue the jobs for a boot of an agent's machine, once. Raises StoreError."""
    store = services.store
    now_us = services.clock.now_us()
    key = meta_keys.agent_boot(agent.name)
    reported_us = max(now_us - int(ago_s * US), 0)
    new_record = msgspec.json.encode((boot_id, reported_us, now_us)).decode()
    # The agent may report one boot twice, and ``reported_us`` then differs slightly. That time is
    # part of each run's key, so use the one that was stored first, or the jobs would run twice.
    stored_id, at_us, seen_us = msgspec.json.decode(await store.insert_meta(key, new_record))
    if stored_id != boot_id:
        if 0 <= now_us - seen_us < BOOT_GAP_US:
            return
        await store.overwrite_meta(key, new_record)
        at_us = reported_us
    labels = agent.node_labels
    own_jobs = await _own_jobs(
        services, lambda job: agent_runs(labels, job.definition, job.project_id)
    )
    await _queue(services, own_jobs, Boot(boot_id, at_us))


async def _own_jobs(services: Services, is_own: Callable[[Job], bool]) -> list[Job]:
    """Return a machine's jobs with the tag.

    A job with ``run_on: each`` is a template (the *original*), and each machine runs its own
    *copy*. The result has both.
    """

    async def read() -> list[Job]:
        tagged = all_jobs(services.store, JobFilter(tag=AT_BOOT))
        return [job async for job in tagged if is_own(job)]

    own_jobs = await read()
    template_ids = {job.id for job in own_jobs if job.definition.on_each and job.enabled}
    copied_ids = {job.copy_of for job in own_jobs if job.enabled}
    if template_ids <= copied_ids:
        return own_jobs
    # A new machine reports its boot only once, and before the poll has created its copies.
    await update_copies(services)
    return await read()


async def _queue(services: Services, own_jobs: Sequence[Job], boot: Boot) -> None:
    active_holds = await services.store.list_holds()
    own_by_id = {job.id: job for job in own_jobs}
    for job in own_jobs:
        if not runs_at_boot(job.definition) or job.definition.on_each:
            continue
        # The copy for a new machine is newer than the boot, so the age of its original counts.
        # The original isn't among the machine's jobs if the machine has lost the label.
        original = own_by_id.get(job.copy_of or job.id)
        if original is None:
            continue
        # A job that was created since the boot waits for the next one. But a machine without a
        # clock battery boots with a time in the past, so all jobs seem to be from the future. Those
        # do run.
        if boot.at_us < original.created_us <= services.clock.now_us():
            continue
        if not job.enabled or job.parked or holds.held_by(job, active_holds):
            log.info("job %r doesn't run at this boot: it is disabled, parked or on hold", job.name)
            continue
        key = RunKey(boot.at_us, job.id, f"b{boot.id[:8]}")
        try:
            await runs.trigger(services, job, key, reason="the machine has started")
        except UserError as error:
            log.warning("job %r doesn't run at this boot: %s", job.name, error.message)
