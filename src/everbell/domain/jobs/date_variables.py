"""The variables that give a command its date, such as ``EVERBELL_DATE``. Pure.

Every program receives them. If a job names one, each of its slots counts (``work.each_slot``).
Saving a job records the names in ``Definition.date_variables``.
"""

import re
from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from everbell.domain.errors import FieldProblem
from everbell.domain.hint_codes import restated
from everbell.domain.jobs.actions import Action, CommandAction, ContainerAction, ScriptAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.run_values import NAMES, VALUE_OF_VARIABLE
from everbell.domain.messages import Do, Message, Text

SLOT_VARIABLE = "EVERBELL_SLOT"

_VARIABLE = re.compile(rf"\b(?:{'|'.join(VALUE_OF_VARIABLE)})\b")
_REFERENCE = re.compile(rf"\$\{{run\.({'|'.join(NAMES)})\}}")
_VARIABLE_OF_VALUE = {value: variable for variable, value in VALUE_OF_VARIABLE.items()}
_CLOSEST_VARIABLES = {"slot": SLOT_VARIABLE, "work_id": "EVERBELL_WORK_ID"}


def with_date_variables(new: Definition, stored: Definition | None) -> Definition:
    """Return a definition that records which of the variables its action and its check name."""
    # If release 1.13 has stored a script with such a name, the script sets that variable itself.
    # An edit of another field must not change which slots it runs.
    if stored is not None and _programs(new) == _programs(stored):
        return replace(new, date_variables=stored.date_variables)
    named = _named_variables(new.action) | _named_variables(new.check)
    return replace(new, date_variables=tuple(sorted(named)))


def _programs(definition: Definition) -> list[tuple[tuple[str, ...], set[str]]]:
    actions = (definition.action, definition.check)
    return [(program_texts(action), _own_variables(action)) for action in actions]


def _named_variables(action: Action | None) -> set[str]:
    texts = [text for text in program_texts(action) if "EVERBELL_" in text]
    named = {variable for text in texts for variable in _VARIABLE.findall(text)}
    return named - _own_variables(action)


def _own_variables(action: Action | None) -> set[str]:
    """Return the variables that keep the job's own value, because release 1.13 has stored it."""
    return _env(action).keys() & VALUE_OF_VARIABLE.keys()


def program_texts(action: Action | None) -> tuple[str, ...]:
    """Return the texts in which a program can name a variable."""
    if isinstance(action, ScriptAction):
        return (action.text, *action.args)
    return action.argv if isinstance(action, CommandAction | ContainerAction) else ()


def _env(action: Action | None) -> Mapping[str, str]:
    return action.env if isinstance(action, CommandAction | ScriptAction | ContainerAction) else {}


def _parts(
    new: Definition, stored: Definition | None
) -> list[tuple[str, Action | None, Action | None]]:
    """Return the pointer, the new form and the stored form of the action and of the check."""
    return [
        ("/action", new.action, None if stored is None else stored.action),
        ("/check", new.check, None if stored is None else stored.check),
    ]


def set_variable_problems(new: Definition, stored: Definition | None) -> Iterator[FieldProblem]:
    """Yield the variables that a job newly sets, although each run gets its own value."""
    for pointer, action, stored_action in _parts(new, stored):
        added = _env(action).keys() - _env(stored_action).keys()
        yield from _reserved(added, f"{pointer}/env", "choose another name")


def run_variable_problems(definition: Definition, env: Mapping[str, str]) -> Iterator[FieldProblem]:
    """Yield the variables of one run that would replace its slot or its date."""
    hint = Message(
        "to run the job for another time, use ",
        restated(t"`{Do('backfill JOB --from TIME --to TIME')}`", "“Catch up on past runs…”"),
    )
    return _reserved(env.keys() - _own_variables(definition.action), "/env", hint)


def _reserved(names: set[str], pointer: str, hint: Text) -> Iterator[FieldProblem]:
    for name in sorted(names & {SLOT_VARIABLE, *VALUE_OF_VARIABLE}):
        message = f"can't set {name}, because Everbell sets it for each run"
        yield FieldProblem(pointer, message, hint=hint)


def unfilled_problems(new: Definition, stored: Definition | None) -> Iterator[FieldProblem]:
    """Yield each new ``${run.slot:date}`` or the like that a program would get as plain text."""
    for pointer, action, stored_action in _parts(new, stored):
        known = _references(stored_action)
        for field, name in sorted(_references(action) - known):
            message = f"has `${{run.{name}}}`, which only a callback can use"
            hint = f"a program reads the variable {_variable_for(name)} instead"
            yield FieldProblem(f"{pointer}/{field}", message, hint=hint)


def _references(action: Action | None) -> set[tuple[str, str]]:
    """Return the field and the name of each reference in a program's arguments and variables."""
    texts = [("env", value) for value in _env(action).values()]
    if isinstance(action, ScriptAction):
        texts += [("args", argument) for argument in action.args]
    else:
        texts += [("argv", argument) for argument in program_texts(action)]
    return {(field, name) for field, text in texts for name in _REFERENCE.findall(text)}


def _variable_for(name: str) -> str:
    """Return the variable that has a value of the run, or that it can be calculated from."""
    variables = _VARIABLE_OF_VALUE | _CLOSEST_VARIABLES
    return variables.get(name) or variables[name.partition(":")[0]]
