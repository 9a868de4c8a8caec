"""The dashboard's list of failed work, and the forms that retry and dismiss it.

Each route handles two kinds of work:

- *Listed* work: stored failures that no later run would make up for, such as a run with input. It
  is cheap to count.
- *Undone slots*: the failed or missed slots of recurring jobs that still need a run. They aren't
  stored, so finding them takes a search of the history, which we limit.
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple, get_args

import msgspec
from starlette.responses import Response

from everbell.domain.errors import UserError
from everbell.domain.messages import Text
from everbell.domain.remembered import FOREVER_US
from everbell.domain.runs.states import FAILED
from everbell.domain.times import iso
from everbell.domain.work.counts import UndoneSlots, replaceable_text
from everbell.domain.work.results import never_ran
from everbell.domain.work.slots import EARLIER, SCHEDULED, EarlierSlots, UndoneSlot, earlier_text
from everbell.domain.work.undone import OBSTACLES, FailedCount, FailedWork, Risk
from everbell.shapes.work import FailedCountOut
from everbell.usecases.context import Services
from everbell.usecases.health import overview
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import input_previews
from everbell.usecases.work import undone_work
from everbell.usecases.work.selection import Cursor, Handled, WorkSelection
from everbell.web.runs.job_choice import linked_job_name, named_jobs
from everbell.web.shared.lists import SHOWN, project_field, project_of
from everbell.web.shared.render import page
from everbell.web.shared.rows import RunRow, run_row
from everbell.web.shared.sheets import Field, Offer, Sheet, ask, submit
from everbell.web.shared.visit import Needs, Route, Visit
from everbell.web.shared.words import count, sentence
from everbell.web.work.work_questions import (
    INCOMPLETE,
    PASSES_OVER,
    SEARCH_S,
    SLOT_PAGES,
    Step,
    earlier_offers,
    preview_slots,
    risk_fields,
    slot_lines,
    title,
)

PAGES = 10
"""How many pages of the list one request handles. The browser then continues with the next."""
_FILTERS = ("job", "name", "project", "from", "to")


class SlotRow(NamedTuple):
    """An undone slot in the list."""

    slot: UndoneSlot
    result: RunRow
    never_ran: bool
    expiry_us: int | None


class SlotList(NamedTuple):
    """The undone slots of one kind. ``key`` is the list's anchor, and ``text`` counts its rows."""

    key: str
    text: str
    rows: list[SlotRow]


class _Found(NamedTuple):
    """The slots of a page, where their search continues, and those that a later run replaces."""

    slots: list[UndoneSlot]
    following: Cursor | None
    earlier: Sequence[EarlierSlots]


class _RetryPreview(NamedTuple):
    """What a retry would do, according to a dry run for each kind of work."""

    listed: Handled
    scheduled: Handled

    @property
    def total(self) -> Handled:
        """The sum of both kinds."""
        return self.listed.followed_by(self.scheduled)

    @property
    def has_all_listed(self) -> bool:
        """Whether the dry run has reached the end of the listed work before its limit."""
        return self.listed.next is None

    @property
    def has_all_slots(self) -> bool:
        """Whether the search for undone slots has ended before its limit."""
        return self.scheduled.next is None


async def _selection(visit: Visit) -> WorkSelection:
    """Return the work that the filters of the address select."""
    from_us = visit.instant("from", past=True)
    to_us = visit.period_end()
    run_ids = [visit.text("id")] if visit.text("id") else None
    project = project_of(visit)
    job_key = visit.text("job") or None
    has_name = job_key is None and bool(visit.text("name"))
    named = await named_jobs(visit, "name", project) if has_name else []
    job_ids = [job.id for job in named]
    return WorkSelection(project, job_key, from_us, to_us, run_ids, job_ids)


def _filters(visit: Visit) -> dict[str, str]:
    return {name: visit.text(name) for name in _FILTERS}


def _cursor(visit: Visit) -> Cursor:
    return Cursor.parse(visit.text("cursor"), visit.services.clock.now_us())


@Route("GET", "failed")
async def list_failed(visit: Visit) -> Response:
    """List the work that has failed and isn't done, and then the undone slots."""
    services = visit.services
    actor = visit.actor
    listed = list[FailedWork]()
    slots = list[UndoneSlot]()
    # The cursors of the next page of each kind; None = there is no further page.
    following = None
    following_slots = None
    earlier: Sequence[EarlierSlots] = ()
    summary = FailedCountOut()

    # An invalid filter is shown as an error in the filter form. The cursor isn't part of that form,
    # so parse it outside the `try`: if it is invalid, the whole request fails.
    cursor = _cursor(visit)
    try:
        selection = await _selection(visit)
        listed, following = await undone_work.list_all(services, actor, selection, cursor, SHOWN)
        if following is None:  # slots come after the last page of the other work
            slots, following_slots, earlier = await _search(visit, selection, cursor)
        summary = await undone_work.summary(services, actor, selection)
    except UserError as error:
        visit.refuse(error)

    owners = await jobs.by_ids(services, actor, [work.key.job_id for work in listed])
    by_id = {owner.id: owner for owner in owners}
    expiry_times = await undone_work.expiry_times(services, actor, listed)
    expiring = {key: at_us for key, at_us in expiry_times.items() if at_us < FOREVER_US}
    is_cut = following_slots is not None or cursor.slots_from is not None
    has_waiting = bool(summary.failed) or any(not slot.is_under_way for slot in slots)
    return await page(
        visit,
        "failed.html",
        rows=[
            (work, job, run_row(work.run, job), expiring.get(work.key))
            for work in listed
            if (job := by_id.get(work.key.job_id))
        ],
        slot_lists=_slot_lists(services, slots, is_cut=is_cut),
        lines=await _last_lines(visit, listed, slots),
        offers=await earlier_offers(visit, earlier),
        retry_url=_retry_all_url(visit, earlier, has_work=has_waiting or is_cut or bool(following)),
        previews=await input_previews.of_works(visit.services, visit.actor, listed),
        linked_job=await linked_job_name(visit, project_of(visit)),
        following=following,
        following_slots=following_slots,
        undone=FailedCount(summary.failed, summary.retrying, summary.expired),
        expired_jobs=summary.expired_jobs,
        filters=_filters(visit),
        project=await project_field(visit, everything="All projects"),
    )


async def _search(visit: Visit, selection: WorkSelection, cursor: Cursor) -> _Found:
    """Return the slots of a page. Automatic refreshes share a search if that is expensive."""

    async def search(_pause: object = None) -> _Found:
        slots, following = await _some_slots(visit, selection, cursor)
        # Earlier slots take a search of each job's history, so they need a job or a start time.
        is_narrowed = selection.job or selection.job_ids or selection.from_us is not None
        if not (is_narrowed and visit.actor.has("run")):
            return _Found(slots, following, ())
        return _Found(slots, following, await _earlier_slots(visit, selection, cursor))

    if not visit.is_refresh:
        return await search()
    services = visit.services
    actor = visit.actor
    key = (
        "undone work",
        actor.project_ids,
        actor.has("run"),
        visit.times.zone,
        *_filters(visit).values(),
    )
    return await services.recent.get(services.clock, key, search, wait_s=SEARCH_S) or await search()


async def _some_slots(
    visit: Visit, selection: WorkSelection, cursor: Cursor
) -> tuple[list[UndoneSlot], Cursor | None]:
    """Return the slots that a limited search finds, and where it continues."""
    slots = list[UndoneSlot]()
    following: Cursor | None = cursor
    clock = visit.services.clock
    deadline_s = clock.monotonic() + SEARCH_S
    for _ in range(SLOT_PAGES):
        if following is None or len(slots) >= SHOWN or clock.monotonic() > deadline_s:
            break
        found, following = await undone_work.list_slots(
            visit.services, visit.actor, selection, following, SHOWN
        )
        slots += found
    return sorted(slots, key=lambda slot: (slot.job.id, slot.key)), following


async def _earlier_slots(
    visit: Visit, selection: WorkSelection, cursor: Cursor
) -> Sequence[EarlierSlots]:
    """Return the failed slots that aren't listed, because only their jobs' latest slots count."""
    # Without a start time, a dry run would only look back to each job's last success.
    selection = selection._replace(from_us=selection.from_us or 0)
    without_warnings = replace(visit.services, warn=lambda _: None)
    dry_run = partial(
        undone_work.retry,
        without_warnings,
        visit.actor,
        selection,
        include=[SCHEDULED],
        dry_run=True,
    )
    return (await preview_slots(visit, dry_run, cursor)).earlier


def _retry_all_url(visit: Visit, earlier: Sequence[EarlierSlots], *, has_work: bool) -> str:
    """Return the link to the confirmation of a retry; "" = a retry would find nothing."""
    filters = _filters(visit)
    if has_work:
        return visit.url("failed", "retry", **filters)
    if not earlier:
        return ""
    filters["from"] = filters["from"] or iso(min(group.first_us for group in earlier))
    return visit.url("failed", "retry", earlier=1, **filters)


def _slot_lists(services: Services, slots: Sequence[UndoneSlot], *, is_cut: bool) -> list[SlotList]:
    """Return the lists that have slots. The first has those that the overview counts."""
    under_way = [slot for slot in slots if slot.is_under_way]
    waiting = [slot for slot in slots if not slot.is_under_way]
    replaceable = [slot for slot in waiting if slot.is_replaceable]
    counted = [slot for slot in waiting if not slot.is_replaceable]
    undone = msgspec.structs.replace(UndoneSlots.of(counted), is_cut=is_cut)
    kinds = (
        ("undone", undone.text, counted),
        ("latest", replaceable_text(len(replaceable)), replaceable),
        ("retried", f"{count(len(under_way), 'scheduled run')} being retried", under_way),
    )
    return [
        SlotList(key, text, [_slot_row(services, slot) for slot in members])
        for key, text, members in kinds
        if members
    ]


async def _last_lines(
    visit: Visit, listed: Sequence[FailedWork], slots: Sequence[UndoneSlot]
) -> dict[str, str]:
    """Return the line of output that says why each of the first runs failed, by run id."""
    all_runs = [*(work.run for work in listed), *(slot.run for slot in slots)]
    failed = [run for run in all_runs if run.state in FAILED][:SHOWN]
    lines = await overview.last_lines(visit.services, visit.actor, failed)
    return {run.id: line for run, line in zip(failed, lines, strict=True)}


def _slot_row(services: Services, slot: UndoneSlot) -> SlotRow:
    single_run = msgspec.structs.replace(slot.run, count=1)  # each slot of a range has its own row
    at_us = undone_work.slot_expiry_us(services, slot)
    expires_us = at_us if at_us < FOREVER_US else None
    return SlotRow(slot, run_row(single_run, slot.job), never_ran(slot.run), expires_us)


@Route("GET POST", "failed/retry", Needs("retry runs", "run"))
async def retry_failed(visit: Visit) -> Response:
    """Retry failed work, after saying how much that is, and what is left out."""
    selection = await _selection(visit)
    cursor = _cursor(visit)

    # The confirmation has already shown the warnings.
    without_warnings = replace(visit.services, warn=lambda _: None)
    include = _include_values(visit)
    retry = partial(undone_work.retry, without_warnings, visit.actor, selection, include=include)
    run = partial(_continue, visit, retry, "queued again")
    if done := await submit(visit, run, ["include"]):
        return done
    return await page(visit, "sheet.html", sheet=await _retry_sheet(visit, selection, cursor))


def _accepted_risks(visit: Visit) -> list[Risk]:
    """Return the ticked boxes. A risk, such as a disabled job, otherwise keeps work out."""
    # A link can tick a box in advance, but only the submitted form decides.
    ticked = visit.form.getlist("include") if visit.is_post else [visit.text("include")]
    return [risk for risk in get_args(Risk) if risk in ticked]


def _include_values(visit: Visit) -> list[str]:
    """Return the equivalent of ``--include`` for a retry: undone slots, and the accepted risks."""
    # If a job has failed on Monday and Tuesday, SCHEDULED usually retries only Tuesday. The link
    # "Retry earlier runs…" sets `earlier=1`, which retries Monday too.
    slots = EARLIER if visit.text("earlier") == "1" else SCHEDULED
    return [slots, *_accepted_risks(visit)]


async def _retry_sheet(visit: Visit, selection: WorkSelection, cursor: Cursor) -> Sheet:
    """Return the confirmation of a retry."""
    preview = await _preview_retry(visit, selection, cursor)
    question = await _retry_title(visit, selection, preview)
    text = _retry_text(preview, visit.warnings)

    # The cursor has the time of this preview, so the retry ignores what fails after it.
    fields = [Field("cursor", "", "hidden", cursor.text)]
    is_complete = preview.has_all_listed and preview.has_all_slots
    fields += risk_fields(preview.total, _accepted_risks(visit), is_complete=is_complete)

    back = visit.url("failed", **_filters(visit))
    listed_amount = preview.listed.amount if preview.has_all_listed else 0  # 0 omits its line
    details = await slot_lines(visit, preview.scheduled.slots, listed_amount)
    # A link "Retry earlier runs…" for each job of which this retry runs only the latest slot.
    offers = await earlier_offers(visit, preview.scheduled.earlier)
    offers += await _replaced_offers(visit, selection, cursor, preview)
    has_risks = any(field.name == "include" for field in fields)
    is_in_vain = preview.total.left_out and not (preview.total.amount or has_risks)
    return Sheet(question, text, "" if is_in_vain else "Retry", back, fields, details, offers)


async def _replaced_offers(
    visit: Visit, selection: WorkSelection, cursor: Cursor, preview: _RetryPreview
) -> list[Offer]:
    """Return a link to the failed slots that the preview lacks, because a later run followed."""
    if selection.from_us is not None or selection.run_ids:
        return []  # the preview has the whole period, or the person has chosen one run
    groups = await _earlier_slots(visit, selection, cursor)
    named = {group.job.id: group.count for group in preview.scheduled.earlier}
    amount = sum(max(group.count - named.get(group.job.id, 0), 0) for group in groups)
    if not amount:
        return []
    runs = earlier_text(amount, is_whole=all(group.is_whole for group in groups))
    filters = _filters(visit) | {"from": visit.times.field(min(it.first_us for it in groups))}
    text = f"Left out: {runs} of jobs that have run again since."
    return [Offer(text, "Show them", visit.url("failed", **filters))]


async def _preview_retry(visit: Visit, selection: WorkSelection, cursor: Cursor) -> _RetryPreview:
    """Preview each kind of work with its own limit, so that a long list can't hide the slots."""
    dry_run = partial(undone_work.retry, visit.services, visit.actor, selection, dry_run=True)
    # Without SCHEDULED or EARLIER, a dry run stops after the listed work.
    listed = await some_pages(partial(dry_run, include=_accepted_risks(visit)), cursor)
    scheduled = await preview_slots(visit, partial(dry_run, include=_include_values(visit)), cursor)
    return _RetryPreview(listed, scheduled)


async def _retry_title(visit: Visit, selection: WorkSelection, preview: _RetryPreview) -> str:
    """Return a question such as "Retry 3 failed runs?", with a bound if the amount is unknown."""
    if not preview.has_all_slots:
        return title("Retry", preview.total.amount, "at least ")
    if not preview.has_all_listed:
        # Count the whole list. That includes the work which the retry will leave out.
        listed = await undone_work.count(visit.services, visit.actor, selection)
        return title("Retry", listed.failed + preview.scheduled.amount, "up to ")
    return title("Retry", preview.total.amount, "")


def _retry_text(preview: _RetryPreview, warnings: Sequence[Text]) -> str:
    """Return the paragraph below the question."""
    # A user may have done Monday's export with `job run`. We can't tell which period that run has
    # processed, so Monday's slot may still be listed, and would be sent again.
    text = (
        "Each runs again with its own input or planned time. Work that is done or under way isn't"
        " sent again. A manual run may not count for a period, so first dismiss the periods that"
        " you have done by hand."
    )
    if not preview.has_all_slots:
        text += f" {INCOMPLETE}"
    if preview.scheduled.earlier:  # older slots that this retry omits; say when they need one too
        text += f" {PASSES_OVER}"
    if unable := preview.listed.left_out["cannot_run"]:
        text += f" {count(unable, 'run')} can't be retried: {OBSTACLES['cannot_run']}."
    for advice in dict.fromkeys(warnings):  # several pages may have the same
        text += f" {sentence(advice)}."
    return text


@Route("GET POST", "failed/dismiss", Needs("dismiss failed work", "write"))
async def dismiss_failed(visit: Visit) -> Response:
    """Take failed work off the list, after saying how much that is."""
    services = visit.services
    actor = visit.actor
    selection = await _selection(visit)
    dismiss = partial(undone_work.dismiss, services, actor, selection, include=[SCHEDULED])
    run = partial(_continue, visit, dismiss, "dismissed")
    if visit.is_post:
        return await run()

    cursor = _cursor(visit)
    listed = await undone_work.count(services, actor, selection)
    scheduled = await preview_slots(visit, partial(dismiss, dry_run=True), cursor)
    text = (
        "The work leaves this list without being done, and retries that wait are cancelled. The"
        " runs stay in the history."
    )
    if scheduled.next is not None:
        text += f" {INCOMPLETE}"
    sheet = Sheet(
        title("Dismiss", listed.total + scheduled.amount, "at least " if scheduled.next else ""),
        text,
        "Dismiss",
        visit.url("failed", **_filters(visit)),
        [Field("cursor", "", "hidden", cursor.text)],
        await slot_lines(visit, scheduled.slots, listed.total),
    )
    return await ask(visit, sheet, run)


async def some_pages(step: Step, cursor: Cursor) -> Handled:
    """Return the sum of as many pages as one request handles."""
    total = Handled(0, cursor)
    for _ in range(PAGES):
        if total.next is not None:
            total = total.followed_by(await step(total.next))
    return total


async def _continue(visit: Visit, step: Step, verb: str) -> Response:
    """Handle the next pages. If there are more, show the progress with a form that continues."""
    # The form carries the totals of the previous requests.
    amount = visit.number("amount") or 0
    left_out = visit.number("left_out") or 0
    handled = await some_pages(step, _cursor(visit))
    amount = amount + handled.amount
    left_out = left_out + handled.left_out.total()
    message = f"{count(amount, 'failed run')} {verb}"
    if left_out and not amount and handled.next is None:
        hint = "under “Also retry”, tick the runs that you want"
        has_risks = not handled.left_out.keys().isdisjoint(get_args(Risk))
        raise UserError(
            "nothing was retried, because all of this work is left out",
            hint=hint if has_risks else "",
        )
    if left_out:
        message += f", {left_out:,} left out"
    if handled.next is None:
        return visit.done(message, "failed", **_filters(visit))
    fields = [("cursor", handled.next.text), ("amount", amount), ("left_out", left_out)]
    fields += [("include", risk) for risk in visit.form.getlist("include")]
    return await page(
        visit,
        "progress.html",
        status_message=message,
        fields=fields,
        stop=visit.url("failed", **_filters(visit)),
    )
