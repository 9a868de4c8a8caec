"""Jobs, and what happens to them. Slots are whole minutes from the start of the story."""

import random
from dataclasses import dataclass, field

MINUTES = 7
"""After this many minutes, no job has a slot until the next day."""
HOSTS = ("web1", "web2")


@dataclass(frozen=True)
class Job:
    name: str
    step: int = 1
    """The minutes between its slots, until an edit."""
    has_template: bool = False
    misfire: str = "latest"
    max_catch_up: int = 100
    overlap: str = "skip"
    delivery: str = "at_least_once"
    retries: int = 0
    is_on_each: bool = False
    needs: tuple[str, ...] = ()
    follows: str = ""
    """The job that starts this one. A follower has no schedule."""
    on: str = "success"
    kind: str = "http"

    @property
    def callers(self):
        """The names under which receivers see the job."""
        return [f"{self.name}@{host}" for host in HOSTS] if self.is_on_each else [self.name]


@dataclass
class OutageStory:
    """Each event happens shortly before the slot that it names."""

    jobs: list[Job]
    broken: dict[str, set[int]] = field(default_factory=dict)
    """The minutes in which the receiver of each caller fails."""
    down: range = range(0)
    """The minutes without a node."""
    held: dict[str, range] = field(default_factory=dict)
    edited: dict[str, int] = field(default_factory=dict)
    """The minute from which a job has the other step."""

    def step_at(self, job, minute):
        edited = self.edited.get(job.name, MINUTES)
        if job.is_on_each and edited in self.down:  # a known fault: only a node edits its copies
            edited = self.down.stop
        if minute < edited:
            return job.step
        return 2 if job.step == 1 else 1

    def slots(self, job):
        """Return a job's slots. Those that are due at its edit stay due."""
        return [minute for minute in range(MINUTES) if minute % self.step_at(job, minute) == 0]

    def due_only_before_edit(self, job):
        """Return the minutes that are undecided at the job's edit, and not in its new schedule."""
        edited = self.edited.get(job.name, 0)
        held = self.held.get(job.name, ())
        first = edited
        # In each minute, the nodes start or stop first. The edit and the hold follow.
        while first - 1 in held or (first - 1 in self.down and first in self.down):
            first -= 1
        return [minute for minute in range(first, edited) if minute % self.step_at(job, MINUTES)]

    def previous_slot(self, job, slot):
        """Return where the period of a slot after the first one begins."""
        return max(minute for minute in self.slots(job) if minute < slot)


def _minutes(dice):
    first = dice.randrange(MINUTES)
    return range(first, min(first + dice.randint(1, 4), MINUTES))


def _job(dice, earlier):
    name = f"job{len(earlier)}"
    common = {
        "has_template": dice.random() < 0.5,
        "overlap": dice.choices(["skip", "queue", "allow", "replace"], [5, 2, 1, 1])[0],
        "delivery": "at_most_once" if dice.random() < 0.1 else "at_least_once",
        "retries": dice.choice([0, 0, 1]),
    }
    leaders = [job for job in earlier if not job.is_on_each and job.on == "success"]
    kind = dice.choice(["alone", "each", "follows", "follows", "needs", "needs"])
    if kind == "follows" and leaders:
        on = "failure" if dice.random() < 0.2 else "success"
        return Job(name, follows=dice.choice(leaders).name, on=on, **common)
    common["step"] = dice.choice([1, 1, 2])
    common["misfire"] = dice.choice(["latest", "latest", "all", "skip"])
    scheduled = [job.name for job in leaders if not job.follows]
    if kind == "needs" and scheduled:
        needs = dice.sample(scheduled, min(len(scheduled), dice.randint(1, 2)))
        return Job(name, needs=tuple(needs), **common)
    return Job(name, is_on_each=kind == "each", **common)


def random_story(seed):
    dice = random.Random(seed)
    story = OutageStory([], down=_minutes(dice) if dice.random() < 0.5 else range(0))
    shared_outage = _minutes(dice)
    for _ in range(dice.randint(2, 8)):
        job = _job(dice, story.jobs)
        story.jobs.append(job)
        for caller in job.callers:
            outages = dice.sample([shared_outage, _minutes(dice), (), ()], 2)
            story.broken[caller] = set().union(*outages)
        if job.follows:
            continue
        if dice.random() < 0.15:
            story.held[job.name] = _minutes(dice)
        if dice.random() < 0.25:
            story.edited[job.name] = dice.randrange(1, MINUTES)
    # A run that needs a slot of an earlier schedule is repaired with `run retry`, which these
    # stories don't type.
    needed = {name for job in story.jobs for name in job.needs}
    for job in story.jobs:
        if job.name in needed and story.due_only_before_edit(job):
            del story.edited[job.name]
    for kind in ("command", "python"):  # with default policies, as most people create them
        job = Job(f"job{len(story.jobs)}", kind=kind)
        story.jobs.append(job)
        story.broken[job.name] = {*shared_outage, *_minutes(dice)}
    return story
