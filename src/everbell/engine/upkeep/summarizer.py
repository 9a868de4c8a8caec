"""Stores summaries of the runs that still matter, before retention deletes those runs.

With 30 days of history, a monthly job may have no run left. But its last success, its usual
duration and the state of its latest slot are still needed. So a *summary*, which is a run without
its output and free text, stays for each of a job's last ten results, its last ten successes, and
the runs of its latest slot. ``domain.runs.summaries`` chooses them.

Several nodes may do this at once. Each reads a job's runs before its summaries, so it sees every
run in at least one of them, even if another node is already deleting.
"""

from collections.abc import Sequence
from itertools import chain

from everbell.domain.run import Run, RunKey
from everbell.domain.runs.expiry import kept_from_us
from everbell.domain.runs.keys import is_of_slot
from everbell.domain.runs.states import CALLED_OFF, FINAL, RESULTS, State
from everbell.domain.runs.summaries import KEPT, Summary, keys_to_keep, summarize
from everbell.ports.store import RunFilter, Store

RUNS_MAX = 20_000
"""How many old runs one query scans for their jobs."""
JOBS_MAX = 200
"""The jobs in one batch, which reads about 30 runs and summaries of each."""
SEEN_MAX = 200_000
"""How many job ids a pass remembers, to limit its memory. Checking a job twice does no harm."""
_CANDIDATE_STATES: tuple[tuple[State, ...], ...] = (
    RESULTS,
    ("succeeded",),
    # A user can move a slot's run by weeks. The skipped slot and the run that replaces it then
    # expire far apart, and the one that goes first needs a summary.
    CALLED_OFF,
)


class Summarizer:
    """One pass over the jobs whose runs expire at ``before_us``. Methods raise StoreError."""

    def __init__(self, store: Store, before_us: int) -> None:
        self._store = store
        self.before_us = before_us
        self._next_key: RunKey | None = None
        """Where the next page of old runs begins; None = at the first page."""
        self._has_more_pages = True
        self._waiting_ids: list[int] = []
        """The jobs from the current page that haven't been handled yet."""
        self._seen_ids: set[int] = set()
        """The jobs from all pages so far. A job with many old runs is on many pages."""

    @property
    def is_done(self) -> bool:
        """Whether the runs may be deleted now."""
        return not (self._has_more_pages or self._waiting_ids)

    async def do_batch(self, now_us: int) -> None:
        """Update the summaries of the next jobs."""
        if not self._waiting_ids:
            await self._read_page()
        if batch := self._waiting_ids[:JOBS_MAX]:
            if job_ids := await self._store.jobs_to_summarize(batch, self.before_us, now_us):
                await self._update(job_ids, now_us)
            del self._waiting_ids[:JOBS_MAX]

    async def _read_page(self) -> None:
        page = await self._store.jobs_of_old_runs(self.before_us, RUNS_MAX, self._next_key)
        self._next_key = page.next_key
        self._has_more_pages = page.next_key is not None
        self._waiting_ids = [job_id for job_id in page.job_ids if job_id not in self._seen_ids]
        if len(self._seen_ids) > SEEN_MAX:
            self._seen_ids.clear()
        self._seen_ids.update(page.job_ids)

    async def _update(self, job_ids: Sequence[int], now_us: int) -> None:
        """Add the summaries that these jobs need, and delete those that newer runs supersede."""
        candidates = await self._read_candidates(job_ids, now_us)
        stored = await self._store.read_summaries(job_ids)
        new: list[Summary] = []
        unwanted: list[RunKey] = []
        for job_id in job_ids:
            old = {summary.run.key: summary for summary in stored.get(job_id, ())}
            # Choose among the runs in the history and the stored summaries together.
            known = candidates[job_id] | old
            kept_keys = keys_to_keep(known.values(), now_us)
            unwanted += old.keys() - kept_keys
            # A chosen run that isn't expiring yet needs no summary: it is still in the history.
            new += [known[key] for key in kept_keys - old.keys() if self._expires(known[key].run)]
        if new or unwanted:
            await self._store.change_summaries(new, unwanted)

    def _expires(self, run: Run) -> bool:
        return run.state in FINAL and kept_from_us(run) < self.before_us

    async def _read_candidates(
        self, job_ids: Sequence[int], now_us: int
    ) -> dict[int, dict[RunKey, Summary]]:
        """Return a summary of each run in the history that may be worth keeping, by job and key."""
        store = self._store

        # The runs of each job's latest slot.
        runs = list(chain(*await store.slot_runs([(job_id, now_us) for job_id in job_ids])))
        # If a user has skipped that slot, they may have moved its run to another time. Such a
        # replacement (a "stand-in") is linked to the slot.
        if skipped := [run.key for run in runs if run.skip_note is not None]:
            runs += [run for _, run in await store.stand_ins(skipped)]

        # The latest runs in each group of states.
        for states in _CANDIDATE_STATES:
            where = RunFilter(states=states, future=False, now_us=now_us)
            latest = await store.runs_of_jobs(dict.fromkeys(job_ids), where, KEPT)
            runs += chain(*latest.values())

        # A summary names the slot that its run was for. The key shows that for a scheduled run, and
        # for its retries and backfills (``is_of_slot``). Any other run may be linked to the first
        # run of its "work", as a replacement is to its slot. A plain manual run has no slot.
        works = dict(await store.read_links([run.key for run in runs if not is_of_slot(run.key)]))
        candidates: dict[int, dict[RunKey, Summary]] = {job_id: {} for job_id in job_ids}
        for run in runs:
            work = works.get(run.key, run.key)
            work_slot_us = work.slot_us if is_of_slot(work) else None
            candidates[run.key.job_id][run.key] = summarize(run, work_slot_us)
        return candidates
