"""What a new command or script gets if its author doesn't choose: a directory, and `-e`. Pure.

Both are stored with the job, so people can see them. A stored job that lacks them keeps its
behaviour, also when its file is applied again: it may delete whatever it finds in its directory.
"""

from msgspec.structs import replace

from everbell.domain.attempts.shebang import BYTE_ORDER_MARK, read_shebang
from everbell.domain.jobs.actions import HOME, Action, CommandAction, ScriptAction
from everbell.domain.jobs.definition import Definition

FIRST_LINE = "#!/bin/sh -e\n"
"""It makes a script stop at its first error."""


def names_no_directory(action: Action | None) -> bool:
    """Return whether an action is a command or a script whose ``cwd`` isn't a path."""
    return isinstance(action, CommandAction | ScriptAction) and action.cwd in {None, "", HOME}


def with_directories(new: Definition, stored: Definition | None, default: str | None) -> Definition:
    """Return a job whose programs without ``cwd`` have the default; None = the empty directory."""
    for field in ("action", "check"):
        action = getattr(new, field)
        before = getattr(stored, field, None)
        if not names_no_directory(action) or action.cwd == HOME:
            continue
        if action.cwd == "":
            cwd = None
        elif names_no_directory(before):
            cwd = getattr(before, "cwd", None)
        else:
            cwd = default
        new = replace(new, **{field: replace(action, cwd=cwd)})
    return new


def with_first_line(new: Definition, stored: Definition | None) -> Definition:
    """Return a job whose new script has ``FIRST_LINE``, unless it names an interpreter.

    A check doesn't get the line, because its early exit would skip the run.
    """
    action = new.action
    if not isinstance(action, ScriptAction) or action.interpreter or read_shebang(action.text):
        return new
    before = None if stored is None else stored.action
    if isinstance(before, ScriptAction) and not has_first_line(before):
        return new
    if not action.text.strip() or accepts_errors(new):
        return new
    text = FIRST_LINE + action.text.removeprefix(BYTE_ORDER_MARK)
    return replace(new, action=replace(action, text=text))


def has_first_line(action: Action) -> bool:
    """Return whether an action is a script that ``FIRST_LINE`` stops at its first error."""
    is_plain_script = isinstance(action, ScriptAction) and not action.interpreter
    return is_plain_script and getattr(action, "text", "").startswith(FIRST_LINE)


def accepts_errors(definition: Definition) -> bool:
    """Return whether a job accepts an exit code other than 0."""
    return definition.expect is not None and any(definition.expect.codes or ())


def first_line_notes(old: Definition | None, new: Definition) -> list[str]:
    """Return a note if a new or edited script has ``FIRST_LINE``. ``old`` is None for a new job."""
    old_text = None if old is None else getattr(old.action, "text", None)
    if not has_first_line(new.action) or old_text == getattr(new.action, "text", None):
        return []
    advice = "to continue after errors, begin it with `#!/bin/sh`"
    return [f"job `{new.name:.80}` stops at the first error in its script; {advice}"]
