"""Finds the warnings and notes below the plan of ``everbell import machine``.

With ``--move``, that command replaces crontab lines and timers with jobs, and switches these
*originals* off. Before agreeing, the user should know what will change, for example::

    note: cron ignores exit codes; here every code except 0 is a failure

Such a notice is either a ``Finding``, which has a code for JSON output, or a ``Remark``, which is
only printed. Each has a level: "warning", or the less important "note".
"""

import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from everbell.compat.crontab import Finding
from everbell.compat.crontab.differences import MAIL_HINT, OVERLAP
from everbell.domain.amounts import some
from everbell.domain.jobs.tags import tag_facts
from everbell.domain.messages import Message
from everbell.importing.batches import MovePlan

_COMMENT = re.compile(r"^[ \t]*[#;].*", re.MULTILINE)
# The comments that configuration tools leave in their files, such as `#Ansible: backup` or `#
# Managed by Puppet`. The one group that matches has the tool's name.
_MANAGED = re.compile(
    r"\b(?:(ansible)(?::|[ _]managed)|(puppet|chef) name:|(salt)_cron_identifier"
    r"|(?:by|via|with) (ansible|puppet|chef|salt)(?:stack)?\b)",
    re.IGNORECASE,
)


def of_single_lines(plan: MovePlan) -> Iterator[Finding]:
    """Yield each kind of finding about lines once, with the jobs of all crontabs that have it."""
    job_names = {
        origin: body["name"]
        for batch in plan.batches
        for body, origin in zip(batch.bodies, batch.origins, strict=True)
    }

    # Findings are of one kind if they are equal apart from their position.
    subjects: dict[Finding, list[str]] = {}
    for table in plan.sources.tables:
        for about_line in table.crontab.findings:
            # Errors were printed while reading, and `of_plan` has what is true of a whole file.
            if about_line.level == "error" or not about_line.line:
                continue
            origin = f"{table.crontab.source.name}:{about_line.line}"
            kind = replace(about_line, line=0, column=0, text="")
            # A line that sets a variable has no job.
            subjects.setdefault(kind, []).append(job_names.get(origin, origin))

    for kind, names in subjects.items():
        yield replace(kind, message=Message(t"{', '.join(names)}: {kind.message}"))


def of_plan(plan: MovePlan) -> Iterator[Finding]:
    """Yield how the jobs will differ from cron, and which files a tool such as Ansible manages."""
    # A batch has either crontabs or timers, and only a crontab has a `path`.
    batches = (batch for batch in plan.batches if batch.originals[0].path)
    if lines := [body for batch in batches for body in batch.bodies]:
        is_busybox = plan.sources.cron == "busybox"  # it never overlaps, and mails only to MAILTO
        if not (plan.policies.overlap or is_busybox):
            yield OVERLAP
        yield from _of_lines(lines, mails_users=not is_busybox)

    # For each tool, the names of its crontabs and timers. The inner dict is an ordered set.
    managed: dict[str, dict[str, None]] = {}
    for name, text in _texts(plan):
        if match := _MANAGED.search("\n".join(_COMMENT.findall(text))):
            tool = "".join(match.groups("")).title()
            managed.setdefault(tool, {})[name] = None
    for tool, names in managed.items():
        options = " ".join(f"--exclude {shlex.quote(name)}" for name in names)
        yield Finding(
            level="warning",
            code="managed",
            message=f"{tool} manages {some(list(names))}: its next run can switch the originals on"
            " again, and it can't stop the jobs",
            hint=f"remove those tasks from {tool} first, or add {options}",
        )


def _of_lines(jobs: Sequence[Mapping[str, Any]], *, mails_users: bool) -> Iterator[Finding]:
    """Yield the notes about jobs from crontab lines.

    ``mails_users``: without MAILTO, this cron mails a command's output to its user.
    """
    unmailed = [
        job["name"]
        for job in jobs
        if "MAILTO" not in job["action"].get("env", {})
        and not tag_facts(job.get("tags", ())).has_mailto
    ]
    if unmailed and mails_users:
        yield _note(
            "mail",
            f"output is no longer mailed for {some(unmailed, 5)}",
            MAIL_HINT,
        )

    yield _note(
        "exit_code",
        "cron ignores exit codes; here every code except 0 is a failure",
        "instead of `TEST && COMMAND`, write `if TEST; then COMMAND; fi`",
    )

    at_boot = [job["name"] for job in jobs if tag_facts(job.get("tags", ())).at_boot]
    yield _note(
        "stop",
        "when the service stops, running jobs have execution.shutdown_grace to end, and then fail",
        f"an @reboot program that never ends belongs in a systemd service; check {some(at_boot)}"
        if at_boot
        else "",
    )
    yield _note(
        "crontab_edit",
        "users can't change moved jobs with `crontab -e`",
        "--exclude USER leaves a crontab in cron",
    )


def _note(code: str, message: str, hint: str) -> Finding:
    return Finding(level="note", code=code, message=message, hint=hint)


def _texts(plan: MovePlan) -> Iterator[tuple[str, str]]:
    """Yield each crontab and unit file of the plan, as its name for --exclude and its text."""
    paths = {original.path for original in plan.originals if original.jobs}
    for table in plan.sources.tables:
        if str(table.path) in paths:
            yield str(table.path), table.data.decode("latin-1")
    services = [original.service for original in plan.originals if original.timer]
    for timer, service in zip(plan.timers, services, strict=True):
        for file in filter(None, map(timer.units.file, (timer.name, service))):
            yield timer.name, timer.units.read(file)
