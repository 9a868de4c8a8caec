"""The sample jobs of ``everbell demo``: those of a small shop. They only print and sleep."""

from typing import Any

from everbell.shapes.job import to_draft
from everbell.usecases.server.samples import Sample

PROJECT = "demo"
# Each job comes with a made-up history of runs. These are its possible lengths, in hours.
MONTH_H = 29.5 * 24
"""A little less than runs are kept."""
WEEK_H = 7.5 * 24
DAY_H = 25
"""Enough to fill the overview. A longer history of frequent jobs would delay the start."""
_REPORT = "connecting to the warehouse\ncollecting orders ....... 18,204 rows\n"
_ERROR = 'ERROR: relation "sales_current" does not exist'
_FAILS = f"""cat <<END\n{_REPORT}END\necho '{_ERROR}' >&2\nexit 1\n"""
_STEPS = 'for i in $(seq 90); do echo "part $i of 90"; sleep 1; done'
_FLAKY = "echo attempt $EVERBELL_ATTEMPT; test $EVERBELL_ATTEMPT -ge 3"


def samples(address: str) -> list[Sample]:
    """Return the jobs; each shows a different feature. ``address`` is that of the node."""
    health = {"kind": "http", "method": "GET", "url": f"{address}/healthz"}
    even = {"kind": "command", "argv": ["sh", "-c", "test $(($(date +%s) % 2)) -eq 0"]}
    # The number after the description is how many seconds a made-up run takes, and the string
    # after that is its output. `failing_h=(72, 0)`: it has failed from 72 hours ago until now.
    return [
        _sample("nightly-report", "0 2 * * *", "has failed for three nights", 41, _REPORT, _FAILS)
        ._replace(failing_h=(72, 0), errors=f"{_ERROR}\n"),
        _sample("backup-database", "0 1 * * *", "runs every night", 190, "dumped 2.4 GB\n"),
        _sample("sync-orders", "*/10 * * * *", "recovered from a failure", 8, "12 new orders\n")
        ._replace(failing_h=(17, 16.2), errors="the shop's API timed out\n"),
        _sample("refresh-prices", "*/20 6-20 * * *", "runs by day", 3, "431 prices updated\n"),
        _sample("export-to-warehouse", "15 * * * *", "starts `rebuild-index`", 25, "exported\n",
                then=[{"job": "rebuild-index", "delay": 1.0}]),
        _sample("rebuild-index", None, "has no schedule", 5, "index rebuilt\n"),
        _sample("exchange-rates", "0 16 * * mon-fri", "has its own time zone", 1, "31 rates\n",
                timezone="Europe/Berlin"),
        _sample("send-invoices", "0 22 L * *", "runs at the end of the month", 75, "214 sent\n"),
        _sample("probe-checkout", "@every 1m", "sends a signed request to this node", 0.004,
                action=health)._replace(age_h=WEEK_H),
        # Its first run starts up to a minute late; without a queue, the second would be skipped.
        _sample("load-clickstream", "@every 2m", "has output to follow", 90, "90 parts\n", _STEPS,
                overlap="queue")._replace(age_h=WEEK_H),
        _sample("send-order-mails", "*/15 * * * *", "fails twice, then succeeds", 2, "", _FLAKY,
                retry={"max": 3, "delay": 1.0}),
        _sample("clean-up-carts", "30 */4 * * *", "runs if its check finds work", 2, "cleaned\n",
                check=even),
    ]  # fmt: skip


def frequent_samples() -> list[Sample]:
    """Return jobs that keep a cluster busy, so that a takeover can be seen.

    They have equal loads, so three nodes get one each. More would not fit into the overview.
    """
    about = "runs often, on any node"
    script = "sleep 1; echo done"
    schedules = {
        "check-stock": "0/20 * * * * *",
        "capture-payments": "7/20 * * * * *",
        "track-parcels": "14/20 * * * * *",
    }
    return [
        _sample(name, schedule, about, 1, "done\n", script)._replace(age_h=DAY_H)
        for name, schedule in schedules.items()
    ]


def _sample(
    name: str,
    schedule: str | None,
    about: str,
    takes_s: float,
    output: str = "",
    script: str = "",
    **fields: Any,
) -> Sample:
    action = {"kind": "command", "argv": ["echo", output.strip()]}
    body = {
        "name": name,
        "project": PROJECT,
        "description": f"A sample job that {about}.",
        "schedule": schedule,
        "action": {"kind": "script", "text": script} if script else action,
        "tags": ["sample"],
    }
    draft, _ = to_draft(body | fields)
    return Sample(draft, MONTH_H, takes_s, output)
