"""Runs jobs with the tag ``@reboot`` once for each boot of a machine."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import NamedTuple

import msgspec

from everbell.core.lookup import all_jobs
from everbell.domain.agents.agents import Agent, agent_runs
from everbell.domain.errors import UserError
from everbell.domain.job import US, Job
from everbell.domain.jobs.tags import runs_at_boot
from everbell.domain.machines.machines import AT_BOOT, matches
from everbell.domain.run import RunKey
from everbell.ports.store import JobFilter
from everbell.usecases import holds
from everbell.usecases.context import Services
from everbell.usecases.runs import runs

log = logging.getLogger(__name__)

FILE_NAME = ".everbell-boot"
"""Has the id of the last boot. The ledger alone would forget it when old runs are deleted."""
BOOT_GAP_US = 10 * US
"""A further boot that an agent reports within this time is ignored."""


class Boot(NamedTuple):
    """A start of a machine."""

    id: str
    at_us: int


def this_boot(proc: Path = Path("/proc")) -> Boot | None:
    """Return this machine's boot; None = the system doesn't tell, as on macOS."""
    try:
        found = (proc / "sys/kernel/random/boot_id").read_text().strip()
        seconds = (proc / "stat").read_text().partition("\nbtime ")[2].split()[0]
    except (OSError, IndexError):
        return None
    # A container with its own systemd boots later than its kernel, and can do so again.
    systemd = proc.parent / "run/systemd"
    with contextlib.suppress(OSError):
        if (systemd / "container").exists():
            began = int((systemd / "inaccessible").lstat().st_mtime)  # made once, by each boot
            return Boot(f"{found}+{began}", began * US)
    return Boot(found, int(seconds) * US)


async def start_jobs(
    services: Services, labels: Collection[str], directory: Path, boot: Boot
) -> None:
    """Queue a run of each job of this machine that existed at the boot. Raises StoreError, OSError.

    The run's key comes from the boot, so a second node or a crash midway queues none twice.
    """
    last = directory / FILE_NAME
    tagged = all_jobs(services.store, JobFilter(tag=AT_BOOT))
    own = [job async for job in tagged if matches(job.definition.run_on, labels)]
    if not own or _is_recorded(last, boot):
        return
    await _queue(services, own, boot)
    last.write_text(f"{boot.id}\n")


def _is_recorded(last: Path, boot: Boot) -> bool:
    if not last.exists():
        return False
    known = last.read_text(errors="replace").strip()
    # Version 1.1 recorded only the kernel's part of a container's boot.
    is_same_kernel = boot.id.startswith(f"{known}+")
    return known == boot.id or (is_same_kernel and last.stat().st_mtime * US >= boot.at_us)


async def start_agent_jobs(services: Services, agent: Agent, boot_id: str, ago_s: float) -> None:
    """Queue the jobs for a boot of an agent's machine, once. Raises StoreError."""
    store, now_us, name = services.store, services.clock.now_us(), f"boot of agent {agent.name}"
    new = msgspec.json.encode((boot_id, max(now_us - int(ago_s * US), 0), now_us)).decode()
    known_id, at_us, seen_us = msgspec.json.decode(await store.meta(name, new))
    if known_id != boot_id:
        if 0 <= now_us - seen_us < BOOT_GAP_US:
            return
        _, at_us, _ = msgspec.json.decode(await store.meta(name, new, overwrite=True))
    tagged = all_jobs(store, JobFilter(tag=AT_BOOT))
    own = [it async for it in tagged if agent_runs(agent.node_labels, it.definition, it.project_id)]
    await _queue(services, own, Boot(boot_id, at_us))


async def _queue(services: Services, own: Iterable[Job], boot: Boot) -> None:
    held = await services.store.list_holds()
    for job in own:
        it = job.definition
        if not runs_at_boot(it) or it.on_each or job.created_us > boot.at_us:
            continue
        if not job.enabled or job.parked or holds.held_by(job, held):
            log.info("job %r doesn't run at this boot: it is disabled, parked or on hold", job.name)
            continue
        key = RunKey(boot.at_us, job.id, f"b{boot.id[:8]}")
        try:
            await runs.trigger(services, job, key, reason="the machine has started")
        except UserError as error:
            log.warning("job %r doesn't run at this boot: %s", job.name, error.message)
