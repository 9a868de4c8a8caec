"""The warning about the scheduled runs that `job resolve` leaves undone.

A job that fails too often is *parked*, and stops running. ``everbell job resolve`` lets it run
again, but retries nothing. So we tell the user which slots failed or were missed, and give the
commands that retry or dismiss them.
"""

from shlex import quote

from msgspec.structs import replace

from everbell.core.projects import read_hint_project
from everbell.core.work.slots import SlotRules
from everbell.domain.hint_codes import HintCode, coded_hint, with_hint
from everbell.domain.job import Job
from everbell.domain.jobs.edits import first_slot
from everbell.domain.ledger.why import policies_at
from everbell.domain.messages import Do, Message
from everbell.domain.projects.hints import project_flag
from everbell.domain.times import US
from everbell.domain.work.counts import UndoneSlots
from everbell.domain.work.undone import OBSTACLES, obstacles
from everbell.usecases.context import Services
from everbell.usecases.work.search.candidates import Position
from everbell.usecases.work.search.pages import SlotPage, read_page
from everbell.usecases.work.search.scope import Scope

# These limit the cost of a warning. Its commands cover all slots anyway.
_SLOTS_MAX = 100
_PAGES_MAX = 10


async def warn_after_resolve(services: Services, job: Job) -> None:
    """Pass a resolved job's undone slots, if any, to ``services.warn``. Raises StoreError."""
    now_us = services.clock.now_us()
    # The job is about to catch up on its latest slot. That makes up for the earlier ones, unless
    # each slot counts, as with `--misfire all`.
    if await services.offload.run(_catches_up_latest, job, now_us):
        slot_rules = await SlotRules.read(services.store, [job])
        if not slot_rules.each_slot_counts(job):
            return  # that run does the work, so a retry would do it twice
    undone = await _read_undone(services, job, now_us)
    if not undone.slots:
        return

    # `failed retry` leaves out slots with an *obstacle*, such as a run that must not be repeated,
    # unless `--include` names that risk. Collect them, so that the suggested command covers those
    # slots. The exception is `cannot_run`, which no option overrides.
    risks = {
        risk for slot in undone.slots for risk in obstacles(slot.run, job, has_old_input=False)
    }
    if job.next_slot_us is not None and job.next_slot_us <= now_us:
        risks.add("never_ran")  # a node may yet record the slots of a parked job as missed

    project = await read_hint_project(services.store, job.project_id)
    selection = f"--job {quote(job.name)}{project_flag(project)}"
    accepted = "".join(f" --include {risk}" for risk in sorted(risks - {"cannot_run"}))
    counted = replace(UndoneSlots.of(undone.slots), is_cut=undone.next is not None)
    caution = f" ({OBSTACLES['at_most_once']})" if "at_most_once" in risks else ""
    advice = Message(
        t"retry with `{Do(f'failed retry {selection}{accepted}')}`, or dismiss with"
        t" `{Do(f'failed dismiss {selection}')}`"
    )
    hint = coded_hint(HintCode.LIST_FAILED_WORK, advice, job.id)
    services.warn(with_hint(f"{counted.text}{caution}", hint))


def _catches_up_latest(job: Job, now_us: int) -> bool:
    """Return whether the policy ``latest`` will start a slot that passed while a job was parked."""
    misfire = policies_at(job.definition, now_us).misfire
    slot_us = job.next_slot_us
    if misfire.policy != "latest" or slot_us is None:
        return False
    window_start_us = now_us - int(misfire.window_s * US)
    if slot_us < window_start_us:
        slot_us = first_slot(job, window_start_us)
    return slot_us is not None and slot_us <= now_us


async def _read_undone(services: Services, job: Job, now_us: int) -> SlotPage:
    """Return the job's first undone slots; with ``next``, it may have more."""
    scope = Scope(
        project_ids=(job.project_id,),
        job_ids=frozenset({job.id}),
        keys=None,
        from_us=0,
        to_us=now_us,
        began_us=now_us,
    )
    start = Position(job.id)
    slots = []
    for _ in range(_PAGES_MAX):
        page = await read_page(services, scope, start, _SLOTS_MAX, ())
        slots += [slot for slot in page.slots if slot.job.id == job.id and not slot.is_under_way]
        if page.next is None or page.next.job_id != job.id:
            return SlotPage(slots, None)
        start = page.next
    return SlotPage(slots, start)
