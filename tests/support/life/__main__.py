"""``python -m support.life --seed 42``: play lives, and print the promises that they break."""

import argparse
import logging
import sys
import time

from support.life.checker.record import shown
from support.life.life import Result, live
from support.life.plan import Plan, draw


def main(arguments: list[str] | None = None) -> int:
    """Run the seeds; return 1 if any promise was broken."""
    parser = argparse.ArgumentParser(prog="python -m support.life")
    parser.add_argument("--seed", type=int, default=1, help="one seed, with its story")
    parser.add_argument("--seeds", type=_numbers, help="several seeds, such as 1-200")
    parser.add_argument("--only", type=_numbers, help="take only these steps, such as 1,7-9")
    parser.add_argument("--shrink", metavar="KIND", help="drop steps while this violation stays")
    parser.add_argument("--job", type=int, help="add the runs and messages of a job to the story")
    parser.add_argument("--verbose", action="store_true", help="show the nodes' logs")
    given = parser.parse_args(arguments)
    # Without --verbose, errors aren't shown, but must still reach ``AlertCheckErrors``.
    handlers = None if given.verbose else [logging.NullHandler()]
    logging.basicConfig(level=logging.INFO if given.verbose else logging.ERROR, handlers=handlers)
    if given.seeds:
        bad = sum(map(_soak, given.seeds))
        print(f"{len(given.seeds)} seeds, {bad} with violations")
        return 1 if bad else 0
    plan = draw(given.seed)
    steps = given.only or [step.number for step in plan.steps]
    if given.shrink:
        steps = shrink(plan, steps, given.shrink)
    result = live(plan.only(steps))
    _tell(plan, result, given.job)
    only = f" --only {','.join(map(str, steps))}" if len(steps) < len(plan.steps) else ""
    print(f'again: make sim SEED={plan.seed} ARGS="--life{only}"')
    return 1 if result.violations else 0


def shrink(plan: Plan, steps: list[int], kind: str) -> list[int]:
    """Return fewer steps that still have a violation of a kind."""

    def needed(tried: list[int]) -> list[int] | None:
        result = live(plan.only(tried))
        at = next((violation.at for violation in result.violations if kind in violation.kind), None)
        taken = {number for when, number, _ in result.story if at and when <= at}
        return [number for number in tried if number in taken] if at else None

    earlier = needed(steps) or steps
    steps = earlier if needed(earlier) else steps
    size = len(earlier)
    while size := size // 2:
        for begin in reversed(range(0, len(steps), size)):
            if needed(fewer := steps[:begin] + steps[begin + size :]):
                steps = fewer
    return steps


def _soak(seed: int) -> bool:
    plan = draw(seed)
    began_s = time.process_time()
    result = live(plan)
    days = (result.record.end - plan.begin) / 86_400
    print(
        f"seed {seed} ({plan.pace.name}): {days:.1f} days in {time.process_time() - began_s:.1f} s"
    )
    for violation in {
        violation.kind: violation for violation in reversed(result.violations)
    }.values():
        print(f"  seed {seed}: {violation.kind}: {shown(violation.at)} {violation.detail:.200}")
    sys.stdout.flush()
    return bool(result.violations)


def _tell(plan: Plan, result: Result, job_id: int | None) -> None:
    lines = [(at, f"step {number}: {text}") for at, number, text in result.story]
    first = {
        (violation.kind, violation.detail.partition(":")[0]): violation
        for violation in reversed(result.violations)
    }
    lines += [
        (violation.at, f"BROKEN, {violation.kind}: {violation.detail}")
        for violation in first.values()
    ]
    if job := result.record.jobs.get(job_id):
        lines += [
            (message.at, f"    message {message.event} {message.run}") for message in job.messages
        ]
        for row in job.rows.values():
            about = f"    {row.trigger} {row.id} of {shown(row.slot)}"
            lines += [(phase.at, f"{about}: {phase.state} {phase.reason}") for phase in row.phases]
    print(f"seed {plan.seed}: {plan.pace.name}, history of {plan.history_days} days")
    for at, text in sorted(lines, key=lambda line: line[0]):
        print(shown(at), text)
    print("verdict:", "BROKEN" if result.violations else "all promises kept")


def _numbers(text: str) -> list[int]:
    ranges = [part.partition("-") for part in text.split(",")]
    return [number for low, _, high in ranges for number in range(int(low), int(high or low) + 1)]


if __name__ == "__main__":
    sys.exit(main())
