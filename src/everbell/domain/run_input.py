"""What a run receives in addition to its job's definition: parameters, and its parent run."""

import json
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from everbell.domain.errors import ConflictError, FieldProblem, LimitError, ValidationError
from everbell.domain.finite import non_finite_places
from everbell.domain.hint_codes import restated
from everbell.domain.jobs import shell_arguments
from everbell.domain.jobs.action_rules import METHODS_WITH_BODY
from everbell.domain.jobs.actions import ContainerAction, HttpAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.machines.containers import OWNER_PREFIX
from everbell.domain.messages import Do, Message, Text
from everbell.domain.record import Record
from everbell.domain.runs.states import State

MAX_BYTES = 262_144
"""Maximum length of a run's input, as JSON."""
_HOW_TO_READ = Message(
    'a shell line receives arguments as "$@", so add that ',
    restated(t"with `{Do('job edit')}`", "to the job"),
    ", as in",
    """ sh -c 'backup "$@" | gzip' sh (keep the last word: the shell takes it as its own name)""",
)


class UnreadableInput(ConflictError):
    """A run's parameters are damaged, or have a field of a later release."""


class RunInput(
    msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True
):
    """Parameters for one run. ``data`` replaces the job's data.

    ``args`` are added after the job's own arguments. ``kwargs`` (Python functions) and ``env``
    (commands, scripts and containers) override the job's.
    """

    data: Any = msgspec.UNSET
    args: tuple[Any, ...] = ()
    kwargs: dict[str, Any] = {}
    env: dict[str, str] = {}


class Parent(Record, frozen=True):
    """The previous run in a chain.

    ``output`` is the end of its last attempt's output. ``result`` is the return value of its Python
    function. If the run is no longer stored, only its ``id`` is known.
    """

    id: str
    job: str = ""
    state: State | None = None
    code: int | None = None
    error: str = ""
    output: str = ""
    result: Any = None


class Received(NamedTuple):
    """Everything that a run receives."""

    input: RunInput
    parent: Parent | None


NO_INPUT = RunInput()
NOTHING = Received(NO_INPUT, None)


def keyword_arguments(texts: Iterable[str]) -> dict[str, Any]:
    """Read typed ``NAME=VALUE`` pairs for a Python function. Raises ValueError.

    A value is JSON, or else a string: ``count=3`` gives a number, and ``item=bell`` a string.
    """
    arguments: dict[str, Any] = {}
    for text in texts:
        name, separator, value = text.partition("=")
        if not separator or not name.isidentifier():
            raise ValueError(f"needs NAME=VALUE, not `{text:.80}`")
        try:
            arguments[name] = json.loads(value)
        except json.JSONDecodeError:
            arguments[name] = value
        except RecursionError:
            raise ValueError(f"has a value of `{name:.80}` that is nested too deeply") from None
        if next(non_finite_places({name: arguments[name]}), ()):
            raise ValueError(
                f"has a number that is not finite in `{name:.80}`; put it in double quotes to pass"
                " it as a string"
            )
    return arguments


def encode_input(run_input: RunInput) -> str:
    """Return the stored form of the input, "" if there is none.

    Raises ValidationError (not JSON values), LimitError (too long).
    """
    if run_input == NO_INPUT:
        return ""
    try:
        data = msgspec.json.encode(run_input)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        message = f"the parameters can't be stored: {error}"
        raise ValidationError(message, problems=(FieldProblem("", message),)) from None
    if len(data) > MAX_BYTES:
        hint = "pass the name of a file or a row instead"
        raise LimitError(f"the parameters are {len(data)} bytes, at most {MAX_BYTES}", hint=hint)
    return data.decode()


def decode_input(text: str) -> RunInput:
    """Return a stored input. Raises UnreadableInput."""
    try:
        return msgspec.json.decode(text, type=RunInput) if text else NO_INPUT
    except msgspec.MsgspecError as error:
        message = f"this version can't read the run's parameters ({error})"
        raise UnreadableInput(message, hint="upgrade Everbell, or cancel the run") from None


def shown_input(text: str) -> RunInput:
    """Return a stored input for a page or a warning; an unreadable one is empty."""
    try:
        return decode_input(text)
    except UnreadableInput:
        return NO_INPUT


def with_input(definition: Definition, run_input: RunInput) -> Definition:
    """Return the definition with these parameters. ``input_problems`` checks them."""
    if run_input == NO_INPUT:
        return definition
    action = definition.action

    # Each parameter is added to a field of the action. For a command, `args` go into `argv`.
    for name, field in kind_of(action).parameters.items():
        of_job = getattr(action, field)
        of_run = getattr(run_input, name)
        if field == "argv":
            merged = shell_arguments.deliver(of_job, of_run).argv
        elif isinstance(of_job, dict):
            merged = of_job | of_run
        else:
            merged = of_job + of_run
        action = replace(action, **{field: merged})
    if run_input.data is msgspec.UNSET:
        return replace(definition, action=action)
    if hasattr(action, "data"):
        action = replace(action, data=None)  # it would override the job's data
    return replace(definition, action=action, data=run_input.data)


def delivery_of(definition: Definition, run_input: RunInput) -> shell_arguments.Delivery:
    """Return how the arguments reach a command. Other actions receive all of them.

    A command may be a *shell line*, ``sh -c LINE``. The shell drops the arguments that the line
    doesn't read, and the result has those as ``unread``.
    """
    return shell_arguments.deliver(getattr(definition.action, "argv", ()), run_input.args)


def input_warnings(definition: Definition, run_input: RunInput) -> Iterator[Text]:
    """Yield a warning if a shell line reads only some of the arguments."""
    if unread := delivery_of(definition, run_input).unread:
        argument = unread[0]
        why = "the job's shell line doesn't read it"
        yield Message(t"the argument `{argument:.80}` has no effect, because {why}; {_HOW_TO_READ}")


def data_problems(definition: Definition, run_input: RunInput) -> Iterator[FieldProblem]:
    """Yield a problem if there is data that the job's action would never receive."""
    if run_input.data is msgspec.UNSET:
        return
    if why := _why_no_data(definition, run_input.data):
        yield FieldProblem("/data", f"would have no effect, because {why}", hint="leave it out")


def _why_no_data(definition: Definition, data: Any) -> str:
    action = definition.action
    kind = kind_of(definition.action)
    argv = getattr(action, "argv", None)
    if isinstance(action, HttpAction) and action.body is not None:
        return "the job sends its own body"
    if isinstance(action, HttpAction) and action.method not in METHODS_WITH_BODY:
        return f"a {action.method} request has no body"
    if kind.runs_elsewhere:
        return "the job runs elsewhere"
    if kind.sends_messages and not isinstance(data, str | None):
        return "a message takes only a text"
    if argv == ():
        return "a container that is only started receives none"
    if argv and shell_arguments.has_own_input(argv):  # in a crontab, the text after % is stdin
        return "the job's line has its own input after %"
    return ""


def _fixed_command(definition: Definition) -> str:
    """Return words for a job that takes no arguments and no variables; "" = it takes them."""
    action = definition.action
    if getattr(action, "argv", None) == ():  # a container that is only started
        return "a job that has no command"
    # Such a job runs only in a container whose labels have exactly its command.
    if isinstance(action, ContainerAction) and definition.owner.startswith(OWNER_PREFIX):
        return "a job from the labels of a container"
    return ""


def input_problems(definition: Definition, run_input: RunInput) -> Iterator[FieldProblem]:
    """Yield the parameters that the job's action doesn't accept, by pointer."""
    kind = kind_of(definition.action)
    for name in ("args", "kwargs", "env"):
        if getattr(run_input, name) and name not in kind.parameters:
            hint = "give " + " or ".join(("data", *kind.parameters))
            yield FieldProblem(f"/{name}", f"can't be used with {kind.name} jobs", hint=hint)

    # Only texts can be matched with a shell line. Other values get their own problem below.
    has_texts = bool(run_input.args) and all(isinstance(word, str) for word in run_input.args)
    if fixed := _fixed_command(definition):
        for name in ("args", "env"):
            if getattr(run_input, name):
                yield FieldProblem(f"/{name}", f"can't be used with {fixed}", hint="remove them")
    elif has_texts and len(delivery_of(definition, run_input).unread) == len(run_input.args):
        why = "the job's shell line is more than one plain program, and doesn't read them"
        yield FieldProblem("/args", f"would not reach the program: {why}", hint=_HOW_TO_READ)

    if run_input.env:
        replaced = shell_arguments.replaced_variables(getattr(definition.action, "argv", ()))
        for name in sorted(replaced.intersection(run_input.env)):
            message = f"would have no effect, because the job's line sets {name:.80} itself"
            yield FieldProblem("/env", message, hint="move the variable to the job's `env`")

    if "env" in kind.parameters:  # a process, which only takes text
        for index, word in enumerate(run_input.args):
            if not isinstance(word, str):
                hint = "put it in quotes"
                yield FieldProblem(f"/args/{index}", "is not a string", hint=hint)
