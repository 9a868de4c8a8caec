"""The tags that the list of jobs shows. A job's page and the search have all tags."""

from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.tags import AT_BOOT, MAILTO_PREFIX, MOVED_TAG, OUTPUT_TAG

_OWN_PREFIXES = (MAILTO_PREFIX, "scheduler0-executor=", "scheduler0-without-executor=")


def listed_tags(definition: Definition) -> list[str]:
    """Return a job's tags without Everbell's own, which an import puts on nearly every job."""
    own = {MOVED_TAG, OUTPUT_TAG}
    if not definition.active_schedule:  # the row's schedule says "When its machine starts"
        own.add(AT_BOOT)
    return [tag for tag in definition.tags if tag not in own and not tag.startswith(_OWN_PREFIXES)]
