"""Gives a job a past: what people did through the API, and what nodes stored."""

from msgspec.structs import replace

from everbell.core.pipelines.chains import followers
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.reasons import ReasonCode
from everbell.domain.run import RunKey
from everbell.ports.output import OutputChunk
from everbell.ports.store import Finish
from everbell.usecases.machines.machines import update_copies
from support.answers.week import microseconds, moment
from support.contracts.making import decision, unclaimed

NIGHTLY = {"schedule": "0 2 * * *", "timezone": "UTC"}
COMMAND = {"kind": "command", "argv": ["true"]}
PEOPLE_ACT = "Tue 11:00"
RUN_US = 10_000_000
"""How long a run takes."""
FAILURE_COUNTING = {"succeeded": "reset", "failed": "count", "timed_out": "count"}


class JobPast:
    """The past of the job ``name``. Each step sets the clock to its own time."""

    def __init__(self, installation, name, machine="main"):
        self.installation = installation
        self.name = name
        self.machine = machine
        self.services = installation.server.services
        self.store = self.services.store
        self.wait_for = installation.server.run

    def other(self, name, machine="main"):
        """Return the story of a related job."""
        return JobPast(self.installation, name, machine)

    def stored(self):
        """Return the job as the store has it."""
        return self.wait_for(self.store.get_job(self.installation.client.jobs.get(self.name).id))

    # --- what people do ---

    def person(self, at=PEOPLE_ACT):
        """Return the client's methods for jobs."""
        self.installation.set_clock(at)
        return self.installation.client.jobs

    def create(self, **fields):
        """Create the job at the start of Monday. By default, it runs a command at 02:00."""
        self.person("Mon 00:00").create({"name": self.name, "action": COMMAND, **NIGHTLY, **fields})

    def create_on_each(self, **fields):
        """Create the job for each web machine, and return the stories of its two copies."""
        self.create(run_on="each role=web", **fields)
        self.wait_for(update_copies(self.services))
        return [self.other(f"{self.name}@{host}", host) for host in ("web1", "web2")]

    def hold(self, *, since=PEOPLE_ACT, until=None):
        """Hold the job."""
        self.person(since).hold(self.name, until=until and moment(until))

    def plan_hold(self, start, until):
        """Plan a hold of the job."""
        self.installation.set_clock(PEOPLE_ACT)
        holds = self.installation.client.holds
        holds.create("job", self.name, start=moment(start), until=moment(until))

    def disable(self):
        """Disable the job."""
        self.person().disable(self.name)

    # --- what nodes do ---

    def runs(self, slot, result, **fields):
        """Run the job's next slot to its end. ``fields`` are those of ``end``."""
        return self.end(self.start(slot), result, **fields)

    def succeeds_twice(self):
        """Let the runs of both nights succeed."""
        self.runs("Mon 02:00", "succeeded")
        self.runs("Tue 02:00", "succeeded")

    def fails_tonight(self, result="failed", **fields):
        """Let Monday's run succeed, and Tuesday's fail."""
        self.runs("Mon 02:00", "succeeded")
        return self.runs("Tue 02:00", result, **fields)

    def start(self, slot):
        """Start the job's next slot, and return the run."""
        return self.begin(self.decide(slot).runs[0], slot)

    def passes(self, slot, state, reason):
        """Record the job's next slot without starting it."""
        self.decide(slot, unclaimed_slots=(unclaimed(microseconds(slot), state, reason),))

    def waits_for_needs(self, slot, *, until):
        """Queue the job's next slot, which gives up at ``until``."""
        queued = unclaimed(microseconds(slot), "queued", ReasonCode.NEEDS)
        self.decide(slot, unclaimed_slots=(replace(queued, due_us=microseconds(until)),))

    def decide(self, slot, **fields):
        """Store a node's decision about the job's next slot; by default, the node claims it."""
        job = self.stored()
        slot_us = microseconds(slot)
        assert job.next_slot_us == slot_us, f"{slot} is not the next slot of {self.name}"
        schedule = compile_schedule(job.definition, job.uuid, job.created_us)
        decided = decision(job, next_us=schedule.next_us(slot_us), **fields)
        [answer] = self.wait_for(self.store.decide(self.machine, [decided], slot_us))
        return answer

    def start_queued(self, key, at):
        """Start a queued run, and return it."""
        taken = self.store.take_queued(self.machine, microseconds(at), 1, [key])
        [run] = self.wait_for(taken)
        return self.begin(run, at)

    def start_by_hand(self, at):
        """Start a manual run, and return it."""
        run = self.person(at).run(self.name)
        return self.start_queued(RunKey.parse(run.id), at)

    def begin(self, run, at):
        """Start a claimed run or its next attempt, and return it."""
        at_us = microseconds(at)
        self.wait_for(self.store.mark_running([(run, at_us)]))
        printed = f"started {at}\n".encode()
        chunk = OutputChunk(run.key, run.attempt, offset=0, stream="out", at_us=at_us, data=printed)
        self.wait_for(self.store.append_output([chunk]))
        return self.wait_for(self.store.get_run(run.key))

    def end(self, run, result, *, at=None, retry_at=None, **fields):
        """End an attempt, by default after a few seconds, and return what the store was given.

        ``fields`` are those of ``Finish``. Its ``then`` has the chained runs.
        """
        job = self.stored()
        end_us = microseconds(at) if at else run.started_us + RUN_US
        usual = {
            "failures": "keep" if retry_at else FAILURE_COUNTING.get(result, "keep"),
            # `everbell status` groups equal errors, and then doesn't name every job.
            "error": f"{self.name} broke" if result == "failed" else "",
        }
        finish = Finish(
            run=run,
            state=result,
            started_us=run.started_us,
            finished_us=end_us,
            next_due_us=retry_at and microseconds(retry_at),
            park_after=job.definition.on_failure.park_after,
            then=self.wait_for(followers(self.store, run, job, result, end_us)),
            **usual | fields,
        )
        self.wait_for(self.store.finish([finish], end_us))
        return finish

    def reread(self, run):
        """Return a run as it is stored now."""
        return self.wait_for(self.store.get_run(run.key))
