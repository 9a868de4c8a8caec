"""Each field of a job has values in ``support.callers.job_values``, and `job get` shows it."""

import json
from pathlib import Path

from support.callers import job_values
from support.callers.job_values import EXAMPLES, OTHER_JOBS, REQUIRED, VALUES, Change, smallest_job
from support.life import tables

NOT_SHOWN = {
    "the row START URL has the URL that results from it": "start_url_number",
    "the row MISFIRE has only the policy and its window": "misfire.max_catch_up",
    "`job next` shows its effect on the slots": "anchor_at week_start dst.gap dst.overlap",
    "a known gap: the row ACTION omits the value 0": "queue.data queue.max_length",
    "a known gap: it has no row": "max_running",
}
"""Why the table of `job get` omits some fields. `job get --json` has them all."""
PREREQUISITES = {
    "needs.wait": Change("needs.jobs", ["report"]),
    **dict.fromkeys(
        ("retry.delay", "retry.multiplier", "retry.jitter", "retry.on"), Change("retry.max", 3)
    ),
    "retry.cap": Change("retry", {"max": 3, "delay": 300}),
    "override": Change("schedule", "@weekly"),
    "week_start": Change("schedule", "@weekly"),
    "anchor_at": Change("schedule", "@every 7h"),
    "container.restart": Change("container.argv", []),
    "on_day_off": Change("schedule", "0 9 25 * *"),
}
"""The change that the smallest job needs before a field has an effect."""
INCIDENTAL_ROWS = ("ID ", "NAME ", "UUID ", "CREATED ", "UPDATED ", "NEXT ", "REPORT WITH ")
"""These rows can differ between two jobs without showing the field in which the jobs differ."""


def test_each_field_has_values_or_a_reason():
    excused = {name for names in job_values.EXCUSES.values() for name in names.split()}

    assert tables.fields() - VALUES.keys() == excused, "see tests/support/callers/job_values.py"


def job_without(field):
    """Return the smallest job to which a field can be added."""
    prefix = field.partition(".")[0]
    body = smallest_job(prefix if prefix in REQUIRED else "command")
    if field in PREREQUISITES:
        return PREREQUISITES[field].applied_to(body)
    return body


def job_with(field):
    body = Change(field, EXAMPLES[field]).applied_to(job_without(field))
    if field == "container.service":  # an action names either a service or a container
        del body["action"]["container"]
    return body


def import_jobs(cli, bodies):
    """Store each distinct job once, and return the names by the JSON of the bodies."""
    distinct = {json.dumps(body): body for body in bodies}
    names = {key: f"job {number}" for number, key in enumerate(distinct)}
    jobs = [body | {"name": names[key]} for key, body in distinct.items()]
    jobs += [smallest_job("http", name) for name in OTHER_JOBS]
    Path("everbell.toml").write_text(job_values.SETTINGS)
    Path("jobs.json").write_text(json.dumps(jobs))
    Path("secret.pem").write_text("only a run reads this")
    for name in job_values.SECRETS:
        assert cli("secret", "set", name, "--file", "secret.pem") == 0, cli.err
    assert cli("job", "import", "jobs.json") == 0, cli.err
    return names


def shown_rows(cli, name):
    assert cli("job", "get", name) == 0, cli.err
    return [row for row in cli.out.splitlines() if not row.startswith(INCIDENTAL_ROWS)]


def test_job_get_shows_each_field_unless_it_is_listed_with_a_reason(cli):
    names = import_jobs(cli, [*map(job_with, EXAMPLES), *map(job_without, EXAMPLES)])

    rows = {key: shown_rows(cli, name) for key, name in names.items()}

    omitted = {
        field
        for field in EXAMPLES
        if rows[json.dumps(job_with(field))] == rows[json.dumps(job_without(field))]
    }
    listed = {field for fields in NOT_SHOWN.values() for field in fields.split()}
    assert omitted == listed, "add the field to DETAILS in cli/jobs/details.py, or to NOT_SHOWN"
