"""Changes runs after their claim, in memory."""

from collections.abc import Sequence

from msgspec.structs import replace

from everbell.domain.errors import NotFoundError, UnstorableValue
from everbell.domain.run import Attempt, Run, RunKey
from everbell.domain.runs.keys import is_future
from everbell.domain.runs.run_rules import after_end, cancel_reason, may_cancel
from everbell.domain.runs.states import ACTIVE, FINAL
from everbell.ports.store import Finish, Finished, Verdict, WriteOutcome
from support.memory_store.audit import noted
from support.memory_store.data import Data
from support.memory_store.work import MemoryWork, list_failure


class MemoryLedger(MemoryWork):
    """Implements the other half of RunStore."""

    async def mark_running(
        self,
        runs: Sequence[tuple[Run, int]],
        now_us: int,
        *,
        begins: bool = False,
    ) -> list[WriteOutcome]:
        """See RunStore."""
        answers: list[WriteOutcome] = []
        for run, started_us in runs:
            found = self._data.fenced(run)
            if found is not None and begins and not self._data.may_start(found):
                found = None
            if found is not None:
                self._data.put(replace(found, state="running", started_us=started_us))
            answers.append("stale" if found is None else "stored")
        return answers

    async def finish(self, finishes: Sequence[Finish], now_us: int) -> list[Finished]:
        """See RunStore."""
        try:
            "".join(finish.error + finish.reason for finish in finishes).encode()
        except UnicodeEncodeError as error:
            raise UnstorableValue("a text is not valid UTF-8") from error
        return [_finish(self._data, it, now_us) for it in finishes]

    async def get_run(self, key: RunKey) -> Run:
        """See RunStore."""
        found = self._data.run(key)
        if found is None:
            message = f"no run {key.id!r}"
            raise NotFoundError(message, hint="it may be older than what is kept; see `run list`")
        return found

    @noted
    async def request_cancel(self, key: RunKey, now_us: int, reason: str = "") -> Run:
        """See RunStore."""
        run = await self.get_run(key)
        if may_cancel(run):
            self._data.future_requests[run.project_id] -= is_future(key, now_us)
            return self._data.put(
                replace(
                    run,
                    state="cancelled",
                    cancel_requested=True,
                    finished_us=now_us,
                    reason=reason or cancel_reason(run),
                )
            )
        return run if run.state in FINAL else self._data.put(replace(run, cancel_requested=True))

    async def hand_back(self, runs: Sequence[Run], now_us: int) -> list[RunKey]:
        """See RunStore."""
        for run in runs:
            found = self._data.fenced(run, ACTIVE)
            if found is not None:
                back = replace(found, state="queued", node="", claimed_us=None, started_us=None)
                back = self._data.put(replace(back, reason=run.reason))
                self._data.skip_if_disabled(back, self._data.jobs[run.key.job_id], now_us)
        return []

    async def orphans(self, now_us: int, limit: int) -> list[Run]:
        """See RunStore."""
        alive = {
            node.id
            for node in self._data.nodes.values()
            if node.lease_until_us >= now_us and node.state not in {"dead", "left"}
        }
        found = [
            run for run in self._data.unfinished() if run.state in ACTIVE and run.node not in alive
        ]
        return sorted(found, key=lambda run: run.key)[:limit]

    async def recover(self, verdicts: Sequence[Verdict], now_us: int) -> int:
        """See RunStore."""
        count = 0
        for it in verdicts:
            found = self._data.fenced(it.run, {it.run.state}.intersection(ACTIVE))
            if found is None:
                continue
            count += 1
            if it.state == "lost":
                self._data.put(replace(found, state="lost", reason=it.reason, finished_us=now_us))
                self._data.follow(it.then, now_us)
                list_failure(self._data, found.key, it.listing, renews=True)
            elif it.has_only_waited:
                self._data.put(replace(found, waited_for=it.waited_for))
                await self.hand_back([replace(found, reason=it.reason)], now_us)
            else:
                _hand_over(self._data, replace(found, waited_for=None), it.reason, now_us)
        return count

    async def still_claimed(self, claims: Sequence[tuple[RunKey, int]]) -> list[RunKey]:
        """See RunStore."""
        return [
            key
            for key, token in claims
            if (run := self._data.run(key)) and run.state in ACTIVE and run.token == token
        ]

    async def cancel_flags(self, node: str) -> list[RunKey]:
        """See RunStore."""
        return sorted(
            run.key
            for run in self._data.unfinished()
            if run.cancel_requested and run.node == node and run.state in ACTIVE
        )


def _finish(data: Data, it: Finish, now_us: int) -> Finished:
    run = _end(data, it) if it.next_due_us is None else _retry(data, it, it.next_due_us, now_us)
    if run is None:
        run = _end_without_row(data, it)
    if run is None:
        return _again(data, it)
    _count(data, it)
    list_failure(data, run.key, it.listing, renews=True)
    data.follow(it.then, now_us)
    return Finished(outcome="stored", run=run)


def _ended(run: Run, it: Finish) -> Run:
    return replace(
        run,
        state=it.state,
        started_us=run.started_us if it.started_us is None else it.started_us,
        finished_us=it.finished_us,
        code=it.code,
        error=it.error,
        reason=it.reason or run.reason,
        output_bytes=it.output_bytes,
        truncated=it.truncated,
        cpu_ms=it.cpu_ms,
        memory_bytes=it.memory_bytes,
        waited_for=it.run.waited_for or run.waited_for,
    )


def _end(data: Data, it: Finish) -> Run | None:
    # A claim that was returned to the queue but ran anyway keeps its token.
    found = data.fenced(it.run, ("claimed", "running", "queued"))
    if found is None or not found.token:
        return None
    return data.put(replace(_ended(found, it), node=it.run.node, claimed_us=it.run.claimed_us))


def _retry(data: Data, it: Finish, next_due_us: int, now_us: int) -> Run | None:
    found = data.fenced(it.run)
    if found is None:
        return None
    ended = _ended(found, it)
    data.keep_attempt(found, _attempt(ended))
    return data.put(
        replace(
            found,
            state="claimed",
            attempt=found.attempt + 1,
            interruptions=found.interruptions + it.is_interruption,
            waited_for=it.run.waited_for,
            token=data.next_token(),
            due_us=next_due_us,
            claimed_us=now_us,
            started_us=None,
            finished_us=None,
            code=None,
            error="",
            output_bytes=0,
            truncated=False,
        )
    )


def _attempt(run: Run) -> Attempt:
    return Attempt(
        attempt=run.attempt,
        token=run.token,
        node=run.node,
        state=run.state,
        started_us=run.started_us,
        finished_us=run.finished_us,
        code=run.code,
        error=run.error,
    )


def _end_without_row(data: Data, it: Finish) -> Run | None:
    run = it.run
    if run.attempt != 1 or run.key.trigger_id or not run.token:
        return None
    if data.run(run.key) is not None or run.key.job_id not in data.jobs:
        return None
    ended = _ended(run, it)
    return data.put(ended if ended.state in FINAL else replace(ended, state="failed"))


def _again(data: Data, it: Finish) -> Finished:
    now = data.run(it.run.key)
    if now is None:
        return Finished(outcome="stale")
    kept = data.kept_attempts.get(now.key, {}).get(it.run.attempt)
    end = (it.run.token, it.state, it.finished_us)
    if it.next_due_us is None:
        same = now.attempt == it.run.attempt and (now.token, now.state, now.finished_us) == end
    else:
        same = (
            kept is not None
            and (kept.token, kept.state, kept.finished_us) == end
            and now.attempt == it.run.attempt + 1
        )
    return Finished(outcome="stored", run=now) if same else Finished(outcome="stale")


def _count(data: Data, it: Finish) -> None:
    job = data.jobs[it.run.key.job_id]
    failures, parked = after_end(job.failures, job.parked, it.failures, it.park_after)
    updated_us = job.updated_us if parked == job.parked else it.finished_us
    data.jobs[job.id] = replace(job, failures=failures, parked=parked, updated_us=updated_us)


def _hand_over(data: Data, run: Run, reason: str, now_us: int) -> None:
    lost = replace(run, state="lost", finished_us=now_us, error=reason, code=None)
    data.keep_attempt(run, _attempt(lost))
    data.put(
        replace(
            run,
            state="queued",
            attempt=run.attempt + 1,
            crashes=run.crashes + 1,
            reason=reason,
            node="",
            claimed_us=None,
            started_us=None,
        )
    )
