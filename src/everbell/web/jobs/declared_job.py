"""Edit for a job that is declared in code. It offers only what the program's next start keeps.

``domain.jobs.declared`` decides what that is.
"""

from starlette.responses import Response

from everbell.domain.job import Job
from everbell.domain.jobs.declared import declaring_program
from everbell.domain.jobs.tags import OUTPUT_TAG, tag_facts, without_tag
from everbell.shapes.merge_patch import Body
from everbell.web.shared import edits
from everbell.web.shared.sheets import Field, Offer, Sheet, ask_for_edits
from everbell.web.shared.visit import Visit
from everbell.web.shared.words import schedule_words

_STATES = {"": "Enabled", "no": "Disabled"}
_MAILS = {"": "Don't mail it", "yes": f"Mail it, by the tag {OUTPUT_TAG}"}


async def edit(visit: Visit, job: Job) -> Response:
    """Show the form, or save it."""
    definition = job.definition

    async def save(edited: set[str]) -> Response:
        patch: Body = {}
        if "enabled" in edited:
            patch["enabled"] = not visit.text("enabled")
        if "mails_output" in edited:
            tags = without_tag(definition.tags, OUTPUT_TAG)
            patch["tags"] = [*tags, OUTPUT_TAG] if visit.text("mails_output") else tags
        await edits.save_patch(visit, job, patch)
        return visit.done(f"Saved {job.name}", "jobs", job.id)

    text = (
        f"This job comes from the program `{declaring_program(definition)}`, which stores it again"
        " at each start. The settings on this page are kept. Change the others in the code."
    )
    label = "Change the override…" if definition.override else "Override the schedule…"
    schedule = Offer(f"{schedule_words(job)}.", label, visit.url("jobs", job.id, "override"))
    mails_output = "yes" if tag_facts(definition.tags).mails_output else ""
    fields = [
        Field("enabled", "State", "select", "" if job.enabled else "no", options=_STATES),
        Field("mails_output", "Output of successful runs", "select", mails_output, options=_MAILS),
    ]
    back = visit.url("jobs", job.id)
    sheet = Sheet(f"Edit {job.name}", text, "Save", back, fields, offers=[schedule])
    return await ask_for_edits(visit, sheet, save)
