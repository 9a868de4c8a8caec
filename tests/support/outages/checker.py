"""Judges a repair by the story and the receivers' calls. It reads no ledger."""

from collections import defaultdict
from typing import NamedTuple


class Work(NamedTuple):
    caller: str
    slot: float


class Checker:
    def __init__(self, story, calls):
        """``calls`` are those from before the repair."""
        self._story = story
        self._requested = set()
        self._jobs = {caller: job for job in story.jobs for caller in job.callers}
        self._first_calls = {Work(call.caller, call.slot): call for call in reversed(calls)}
        self._done = {Work(call.caller, call.slot) for call in calls if call.is_accepted}

    def _each_slot_counts(self, job):
        if job.has_template or job.misfire == "all":
            return True
        return bool(job.follows) and self._each_slot_counts(self._jobs[job.follows])

    def owed(self):
        """Return the work that is owed now. A follower owes a slot once its leader has done it."""
        owed = set()
        for caller, job in self._jobs.items():
            if job.on == "failure":
                continue
            slots = self._story.slots(job)
            if job.follows:
                slots = sorted(work.slot for work in self._done if work.caller == job.follows)
            if not self._each_slot_counts(job):
                slots = slots[-1:]
            owed |= {Work(caller, slot) for slot in slots}
        return owed - self._done

    def undone(self, job):
        """Return each slot of a job without a leader that isn't done, whether owed or not."""
        return sorted({Work(job.name, slot) for slot in self._story.slots(job)} - self._done)

    def request_earlier(self, job):
        """Note that a person has asked for each undone slot of a job."""
        self._requested.update(self.undone(job))

    def _stand_ins(self, work):
        """Return the later slots that misfire `latest` may have chosen in place of a missed one."""
        job = self._jobs[work.caller]
        if job.misfire != "latest" or work.slot not in self._story.down:
            return set()
        overdue = {*self._story.down, *self._story.held.get(job.name, ())}
        slots = overdue.intersection(self._story.slots(job))
        return {Work(work.caller, slot) for slot in slots if slot > work.slot}

    def _needs(self, work):
        for name in self._jobs[work.caller].needs:
            slots = self._story.slots(self._jobs[name])
            yield Work(name, max(slot for slot in slots if slot <= work.slot))

    def _unmet_needs(self, work):
        unmet = set()
        for need in self._needs(work):
            either = {need, *self._stand_ins(need)}
            if not either & self._done:
                unmet |= either
        return unmet

    def _awaited_jobs(self, work):
        """Return the jobs that have to run before some work can."""
        awaited = self._unmet_needs(work)
        if leader := self._jobs[work.caller].follows:
            awaited = {Work(leader, work.slot)} - self._done
        names = frozenset(other.caller for other in awaited)
        return names.union(*map(self._awaited_jobs, awaited))

    def _followers(self, work):
        return {
            Work(job.name, work.slot)
            for job in self._story.jobs
            if job.follows == work.caller and job.on == "success"
        }

    def _may_run(self):
        allowed = set()
        pending = self.owed() | (self._requested - self._done)
        while pending:
            work = pending.pop()
            allowed.add(work)
            pending |= self._unmet_needs(work) | self._followers(work)
        return allowed

    def _is_unsafe(self, work):
        return self._jobs[work.caller].delivery == "at_most_once" and work in self._first_calls

    def check_calls(self, calls, *, names_one_slot=False):
        """Check the calls that one command caused, and count them as done.

        A command that names one slot may repeat one refused call of an `at_most_once` job.
        """
        unsafe = [call for call in calls if self._is_unsafe(Work(call.caller, call.slot))]
        assert len(unsafe) <= (1 if names_one_slot else 0), f"{unsafe} may run at most once"
        allowed = self._may_run()
        self._check_order(calls)
        for call in calls:
            work = Work(call.caller, call.slot)
            assert work not in self._done, f"{work} arrived twice"
            assert work in allowed, f"{work} wasn't owed"
            assert not self._unmet_needs(work), f"{work} ran before its needs"
            self._check_period(call)
            self._done.add(work)

    def _check_order(self, calls):
        """A slot may only overtake an older one that waits for other jobs than it does."""
        queues = defaultdict(list)
        repaired = {Work(call.caller, call.slot) for call in calls}
        for call in calls:
            work = Work(call.caller, call.slot)
            # A need that is repaired too is awaited, even if a later slot had stood in for it.
            repaired_needs = {need.caller for need in self._needs(work) if need in repaired}
            awaited = self._awaited_jobs(work) | repaired_needs
            if all(self._jobs[name].overlap != "allow" for name in (call.caller, *awaited)):
                queues[call.caller, awaited].append(call.slot)
        for (caller, _), slots in queues.items():
            assert slots == sorted(slots), f"{caller} ran in the order {slots}"

    def _check_period(self, call):
        first_call = self._first_calls.get(Work(call.caller, call.slot))
        if first_call is not None:
            assert call.previous_slot == first_call.previous_slot, f"{call} has another period"
        elif call.previous_slot is not None and call.slot > 0:
            previous_slot = self._story.previous_slot(self._jobs[call.caller], call.slot)
            assert call.previous_slot == previous_slot, f"{call} has a wrong period"

    def is_reported(self, work):
        """Return whether an alert must report the work. Holds and catch-ups cause no alert."""
        job = self._jobs[work.caller]
        if work in self._first_calls:
            return True
        if job.name in self._story.held:
            return False
        return job.misfire == "skip" if work.slot in self._story.down else True

    def _true_reasons(self, work):
        """Return why the work may be left out. A reason of its needs counts too."""
        is_true = {
            "at_most_once": self._is_unsafe(work),
            "never_ran": work not in self._first_calls,
            "overlap_replace": self._jobs[work.caller].overlap == "replace",
        }
        reasons = set(filter(is_true.get, is_true))
        return reasons.union(*map(self._true_reasons, self._unmet_needs(work)))

    def is_excused(self, work, left_out):
        """Return whether the work was named as left out, for a reason that is true."""
        is_last = work.slot == self._story.slots(self._jobs[work.caller])[-1]
        if is_last and any(self.is_excused(need, left_out) for need in self._unmet_needs(work)):
            return True  # it hasn't failed: a day's last slot waits for hours
        return any(
            slots.reason in self._true_reasons(work)
            for slots in left_out
            if slots.caller == work.caller and slots.first_slot <= work.slot <= slots.last_slot
        )
