"""What jobs call. A target records what it receives, prints it, and works, fails or hangs."""

import asyncio
import random
import re
from collections import defaultdict

import msgspec

from everbell.domain.run import Outcome
from support.life.checker.delivery import STEADY_URL
from support.life.checker.record import MARKER, Call, Message, Notice

ALERT_URL = STEADY_URL
CHECK_MARK = "-check"
HIDDEN = ("env", "headers", "to")
"""A careful target doesn't print these fields."""
_PROBLEM = re.compile(r"^([a-z][\w@.-]*) +(failed|was parked|missed|is stalled)\b", re.MULTILINE)
"""The title of a message, or a line of a summary. Labels begin with a capital, titles of summaries
with a number, and output is indented."""
_UNLISTED = re.compile(r"^and +(\d+) more$", re.MULTILINE)


class Target:
    """The executor of every kind that would leave the process.

    ``fates``: by job, whether its next attempts fail and how long they take; then it works again.
    """

    def __init__(self, world):
        self.world = world
        self.is_recording = True
        self.fates = defaultdict(list)
        self.calls = []
        self.messages = []

    def check(self, action):
        pass

    async def close(self):
        pass

    def mail(self, message, _sender, recipients):
        for address in recipients if self.is_recording else ():
            self._note_problems(address, message.get_body(("plain",)).get_content())
        return {}

    def _note_problems(self, address, text):
        """Record the problems in a message as a person reads them: a mail has nothing else."""
        now = self.world.now()
        notices = self.world.record.notices
        lines = text.replace("\r\n", "\n")
        notices += [Notice(now, address, job, kind) for job, kind in _PROBLEM.findall(lines)]
        for count in _UNLISTED.findall(lines):
            notices += [Notice(now, address)] * int(count)

    async def run(self, work, cancel, sink):
        now = self.world.now()
        action = msgspec.to_builtins(work.action)
        if not self.is_recording:
            return Outcome(state="cancelled")
        if isinstance(work.data, dict) and "events" in work.data:
            self._note_problems(action["url"], work.data["text"])
            for event in work.data["events"] if action["url"] == ALERT_URL else ():
                message = Message(
                    now,
                    event["event"],
                    event["run"],
                    is_stall=event.get("stalled", False),
                    is_takeover=event.get("may_still_run", False),
                    job_name=event["job"],
                    is_of_outage="outage" in work.data,
                )
                self.messages.append(message)
            return Outcome(state="succeeded")
        run = work.run
        is_check = CHECK_MARK in str(action)
        markers = frozenset(MARKER.findall(repr((action, work.data, work.parent))))
        self.calls.append(Call(now, run.id, run.attempt, action, markers, is_check, work.work_id))
        printed = repr(([value for name, value in action.items() if name not in HIDDEN], work.data))
        sink.write("out", f"ok {printed} {work.parent}\n".encode())
        chance = random.Random(f"{run.id}/{run.attempt}")
        fates = self.fates[run.key.job_id]
        if is_check:
            has_work = action["kind"] == "http" or chance.random() < 0.8
            return Outcome(state="succeeded" if has_work else "failed", code=int(not has_work))
        fails, lasts_s = fates.pop(0) if fates else (False, 0)
        lasts_s += 0.1 + chance.random() / 2
        wait_s = min(lasts_s, work.timeout_s)
        self.world.stop_at(now + wait_s)
        try:
            async with asyncio.timeout(wait_s):
                await cancel.wait()
        except TimeoutError:
            if wait_s < lasts_s:
                return Outcome(state="timed_out", error="too slow")
            if fails:
                return Outcome(state="failed", code=3, error="it is broken")
            return Outcome(state="succeeded", code=200 if action["kind"] == "http" else 0)
        return Outcome(state="cancelled")
