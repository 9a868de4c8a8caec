"""What an undo or a restore does to the URL of a job. Pure.

Other programs depend on a URL, and anyone who knows it can use it. So going back to an earlier
version neither opens nor closes a start URL, and never revives a URL that was replaced.
"""

from shlex import quote

from msgspec.structs import replace

from everbell.domain.hint_codes import not_on_pages, restated
from everbell.domain.jobs.actions import ExternalAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.messages import Do, Message, Text


def with_current_urls(wanted: Definition, current: Definition) -> Definition:
    """Return an earlier definition with the start URL and the ping URL of the current one."""
    action = wanted.action
    if isinstance(action, ExternalAction) and isinstance(current.action, ExternalAction):
        action = replace(action, url_number=current.action.url_number)
    return replace(
        wanted,
        action=action,
        start_by_url=current.start_by_url,
        start_url_number=current.start_url_number,
    )


def url_notes(wanted: Definition, current: Definition, in_project: str) -> list[Text]:
    """Return what a user must know about a job's URLs when it goes back to ``wanted``.

    ``in_project`` is the ``project_flag`` for the suggested commands.
    """
    edit = edit_command(wanted.name, in_project)
    notes = (_start_url_note(wanted, current, edit), _ping_url_note(wanted, current, edit))
    return [note for note in notes if note]


def edit_command(job_name: str, in_project: str) -> Do:
    """Return the beginning of the command that changes a job."""
    return Do(f"job edit {quote(job_name)}{in_project}")


def how_to_close(edit: Do) -> Text:
    """Return how each interface closes the start URL of a job with this ``edit_command``."""
    return restated(
        (
            t"to close it, run `{edit.plus(' --no-start-url')}`,"
            t" remove it on the job's page, or set"
            t" `start_by_url` to false"
        ),
        "to close it, remove it on the job's page",
    )


def _start_url_note(wanted: Definition, current: Definition, edit: Do) -> Text:
    if current.start_by_url and not wanted.start_by_url:
        return Message(
            "the job's start URL stays open, because undo and restore never close one; ",
            how_to_close(edit),
        )
    if wanted.start_by_url and not current.start_by_url:
        return Message(
            "the job gets no start URL, because undo and restore never open one; for a new one,",
            not_on_pages(t" run `{edit.plus(' --start-url')}`,"),
            " create it on the job's page",
            not_on_pages(", or set `start_by_url` to true"),
        )
    if current.start_by_url and wanted.start_url_number != current.start_url_number:
        return Message(
            "the job keeps its current start URL, because a replaced URL never works again; ",
            how_to_close(edit),
        )
    return ""


def _ping_url_note(wanted: Definition, current: Definition, edit: Do) -> Text:
    """An external job can't work without a ping URL, so that URL comes and goes with the action."""
    wanted_number = _ping_number(wanted)
    current_number = _ping_number(current)
    if wanted_number == current_number:
        return ""
    if wanted_number is None:
        return "the job loses its ping URL, because it is no longer an external job"
    if current_number is None:
        return (
            "the job gets a new ping URL, because a removed URL never works again;"
            " give the new URL to the program that sends the pings"
        )
    return Message(
        "the job keeps its current ping URL, because a replaced URL never works again; ",
        restated(
            t"to replace it, run `{edit.plus(' --new-ping-url')}`",
            "you can replace it on the job's page",
        ),
    )


def _ping_number(definition: Definition) -> int | None:
    action = definition.action
    return action.url_number if isinstance(action, ExternalAction) else None
