"""Keeps the spells of a job in the store, so that all nodes together report each of them once.

A spell is what one alert has reported about a job since the job last worked. It is open until the
job recovers. ``domain.alerts.spells`` has the record and its rules.
"""

from __future__ import annotations

from msgspec.structs import replace

from everbell.core.health.ends import Ends
from everbell.core.health.health import RESULTS, read_results
from everbell.domain.alerts.alerts import has_event, reported_scope
from everbell.domain.alerts.spells import (
    Spell,
    decode_spell,
    encode_spell,
    knows_failure,
    knows_stall,
    spell_scope,
)
from everbell.domain.health.health import (
    Facts,
    acted_us,
    failed_runs,
    failures_in_a_row,
    last_success,
    problems,
)
from everbell.domain.job import AlertOn, Job, NotifyAction
from everbell.domain.pipelines.chain import FAILED
from everbell.domain.remembered import FOREVER_US
from everbell.domain.run import Run, Settlement
from everbell.ports.store import Store


def after_of(alert: Job) -> int:
    """Return how many runs must fail in a row before an alert reports that."""
    assert isinstance(alert.definition.action, NotifyAction)
    return alert.definition.action.after


class Spells:
    """What the alerts have said about one job. Methods raise StoreError."""

    def __init__(
        self,
        store: Store,
        job: Job,
        stored: dict[str, bytes],
        now_us: int,
        facts: Facts | None,
        *,
        ends: Ends,
    ) -> None:
        self._store = store
        self._job = job
        self._stored = stored
        self._now_us = now_us
        self._facts = facts
        self._ends = ends

    @classmethod
    async def read(
        cls,
        store: Store,
        job: Job,
        now_us: int,
        facts: Facts | None = None,
        *,
        ends: Ends | None = None,
    ) -> Spells:
        """Read the spells of a job. Without ``facts``, these are read if they are needed."""
        entries = await store.recall([spell_scope(job.id)])
        stored = {key: value for _, key, value in entries}
        return cls(store, job, stored, now_us, facts, ends=ends or Ends(store))

    def of(self, alert: Job) -> Spell | None:
        """Return the latest spell that an alert reported."""
        value = self._stored.get(str(alert.id))
        return None if value is None else decode_spell(value)

    def is_open(self, alert: Job) -> bool:
        """Return whether an alert has reported a problem, and no recovery since."""
        return (spell := self.of(alert)) is not None and spell.is_open

    async def note(self, alert: Job, spell: Spell) -> bool:
        """Store what an alert reports; return False if another node has stored something first."""
        scope = spell_scope(self._job.id)
        key = str(alert.id)
        new = encode_spell(spell)
        if (old := self._stored.get(key)) is None:
            return await self._store.remember(scope, key, new, self._now_us) is None
        return await self._store.revise(scope, key, self._now_us, old=old, new=new)

    async def keep(self, *, forever: bool) -> None:
        """Protect the open spells from retention; without ``forever``, end that protection."""
        scope = spell_scope(self._job.id)
        to_protect = {
            key
            for key, encoded in self._stored.items()
            if forever and decode_spell(encoded).is_open
        }
        protected = await self._store.recall([scope], FOREVER_US) if self._stored else ()
        for key in sorted(to_protect ^ {key for _, key, _ in protected if key in self._stored}):
            at_us = FOREVER_US if key in to_protect else self._now_us
            value = self._stored[key]
            await self._store.revise(scope, key, at_us, old=value, new=value)

    async def _read_facts(self) -> Facts:
        if self._facts is None:
            # The first of many failures makes no difference here.
            self._facts = await self._ends.facts(self._job, self._now_us)
        return self._facts

    async def _results(self, alert: Job) -> tuple[list[Run], int]:
        """Return enough results for the alert's ``after``, and when the job was last resolved."""
        facts = await self._read_facts()
        more_results = list[Run]()
        if after_of(alert) > RESULTS:
            more_results = await read_results(
                self._store, self._job.id, self._now_us, after_of(alert)
            )
        results = {run.key: run for run in (*facts.results, *more_results)}
        return list(results.values()), facts.record.resolved_us

    async def _success_us(self) -> int:
        success = last_success((await self._read_facts()).results)
        return (success.finished_us or 0) if success else 0

    async def knows_failure(self, alert: Job) -> bool:
        """Return whether an alert has reported the job's present failure, on any release."""
        results, resolved_us = await self._results(alert)
        if knows_failure(self.of(alert), self._job, await self._success_us(), resolved_us):
            return True
        # Release 1.0 kept no spells. It remembered each failed run that an alert had covered.
        failed = failed_runs(self._job, results, resolved_us)
        scopes = [reported_scope(alert, "failure", run) for run in failed[:RESULTS]]
        return bool(scopes and await self._store.recall(scopes))

    async def knows_stall(self, alert: Job, since_us: int) -> bool:
        """Return whether an alert has reported the job since that time, or for a lasting reason."""
        spell = self.of(alert)
        if spell is None or not spell.is_open:
            return False
        if spell.at_us >= since_us:
            return True
        facts = await self._read_facts()
        success_us = await self._success_us()
        is_failing = knows_failure(spell, self._job, success_us, facts.record.resolved_us)
        return is_failing or knows_stall(spell, since_us, success_us, acted_us(facts))

    async def on_missed(self, alert: Job, run_id: str, since_us: int, until_us: int) -> bool:
        """Return whether an alert should report the slots that were missed in a span of time.

        ``run_id`` is the last row of these slots in the ledger.
        """
        spell = self.of(alert)
        if spell is not None and not spell.is_open and until_us < spell.at_us:
            return False  # the job has recovered since
        if spell is not None and (spell.on, spell.run, spell.is_recorded) == (
            "missed",
            run_id,
            True,
        ):
            return True  # the decision wasn't stored, so its messages may not be
        new_spell = Spell(on="missed", run=run_id, at_us=self._now_us, is_recorded=True)
        return not await self.knows_stall(alert, since_us) and await self.note(alert, new_spell)

    async def on_end(self, alert: Job, run: Run, end: Settlement) -> tuple[AlertOn, int] | None:
        """Return the event to report for the end of a run, and the number of failures in a row.

        Return None if the alert has nothing to report. The end isn't stored yet. If storing it
        fails, and the run ends in the same way again, the answer is the same.
        """
        if end.state == "succeeded":
            return await self._on_success(alert, run)
        return await self._on_failure(alert, run, end) if end.state in FAILED else None

    async def _on_success(self, alert: Job, run: Run) -> tuple[AlertOn, int] | None:
        job = self._job
        spell = self.of(alert)
        is_repeated = spell is not None and (spell.on, spell.run) == ("recovered", run.id)
        is_open = spell is not None and spell.is_open and not spell.is_lasting
        if not (is_open or is_repeated or job.failures >= after_of(alert)):
            return None
        results, resolved_us = await self._results(alert)
        if spell is not None and not is_repeated and job.failures < after_of(alert):
            is_new = not spell.is_counted or await self._success_us() < spell.at_us
        else:
            failed = failed_runs(job, results, resolved_us)
            last_us = (failed[0].finished_us or 0) if failed else self._now_us
            is_new = spell is None or spell.is_open or is_repeated or spell.at_us < last_us
        if is_new and not is_repeated and (job.parked or await self._stays_stalled(run)):
            if spell is None or not spell.is_open:
                spell = Spell(on="failure", run=run.id, at_us=self._now_us)
            await self._ends.note(run.key)
            await self.note(alert, replace(spell, is_counted=False, is_lasting=True))
            return None
        ended = Spell(on="recovered", run=run.id, at_us=self._now_us)
        if await self.note(alert, ended) and is_new and has_event(alert, "recovered"):
            return "recovered", failures_in_a_row(job, results, resolved_us)
        return None

    async def _stays_stalled(self, run: Run) -> bool:
        """Return whether other work of the job is still overdue once a run has succeeded."""
        facts = await self._read_facts()
        now_us = self._now_us
        facts_after = replace(
            facts,
            results=[*facts.results, replace(run, state="succeeded", finished_us=now_us)],
            unfinished=[other for other in facts.unfinished if other.key != run.key],
        )
        return any(problem.is_stall for problem in problems(facts_after, now_us))

    async def _on_failure(
        self, alert: Job, run: Run, end: Settlement
    ) -> tuple[AlertOn, int] | None:
        job = self._job
        spell = self.of(alert)
        after = after_of(alert)
        in_a_row = failures_in_a_row(job, *await self._results(alert)) + 1
        counted = job.failures + (end.failures == "count")
        new_spell = Spell(on="failure", run=run.id, at_us=self._now_us, is_counted=counted >= after)
        if job.parked and spell is not None and spell.on == "parked" and spell.run != run.id:
            return None  # it can't get worse
        if 0 < end.park_after <= counted and has_event(alert, "parked"):
            await self.note(alert, replace(new_spell, on="parked"))
            return "parked", counted
        has_given_up = end.state == "failed" and end.failures == "keep"  # reported at once
        if (in_a_row < after and not has_given_up) or not has_event(alert, "failure"):
            return None
        is_repeated = spell is not None and (spell.on, spell.run) == ("failure", run.id)
        is_known = not is_repeated and await self.knows_failure(alert)
        if (
            is_known
            and spell is not None
            and spell.is_open
            and spell.is_counted == new_spell.is_counted
        ):
            return None
        return ("failure", in_a_row) if await self.note(alert, new_spell) and not is_known else None
