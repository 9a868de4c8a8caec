"""Reads the parameters of a user's function, without evaluating its annotations.

Evaluating ``def report(client: stubs.Client)`` would run a ``lazy import stubs``. That module may
be missing in production, be slow to load, or close an import cycle. ``inspect.signature`` evaluates
annotations in every format, even for ``Format.STRING``, so it only gets copies that have none.
"""

import inspect
import re
from annotationlib import Format, call_annotate_function
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import FunctionType, MethodType
from typing import Annotated, Any, get_args, get_origin

_NAMED_TYPE = re.compile(r"""['"]?(?:[\w.]*Annotated\[['"]?)?([\w.]+)['"]?(?:,|$)""")
"""Finds ``a.B`` in ``a.B``, ``"a.B"`` and ``Annotated[a.B, ...]``."""


def signature_of(call: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Return the signature of a user's function. It may lack the annotations.

    Raises TypeError or ValueError if it has none, like some built-in functions.
    """
    return inspect.signature(
        _without_annotations(call), follow_wrapped=follow_wrapped, annotation_format=Format.STRING
    )


def _without_annotations(call: Callable[..., Any]) -> Callable[..., Any]:
    """Return a stand-in with the same parameters, which must not be called."""
    stand_in: Callable[..., Any]
    if isinstance(call, MethodType):
        return MethodType(_without_annotations(call.__func__), call.__self__)
    if isinstance(call, FunctionType):
        stand_in = _copy(call)
    elif isinstance(call, partial):
        stand_in = partial(_without_annotations(call.func), *call.args, **call.keywords)
    elif isinstance(method := type(call).__call__, FunctionType):
        stand_in = partial(_without_annotations(method), call)
    else:
        return call

    # With these two, a decorator says which parameters its result really has.
    if hasattr(call, "__signature__"):
        vars(stand_in)["__signature__"] = call.__signature__
    if hasattr(call, "__wrapped__"):
        vars(stand_in)["__wrapped__"] = _without_annotations(call.__wrapped__)
    return stand_in


def _copy(function: FunctionType) -> FunctionType:
    """Return a copy of a function that has no annotations, and sees no global names."""
    return FunctionType(
        function.__code__,
        globals={},
        argdefs=function.__defaults__,
        closure=function.__closure__,
        kwdefaults=function.__kwdefaults__,
    )


def parameters_of_type(function: Callable[..., Any], wanted: type) -> set[str]:
    """Return the names that a function annotates with this class."""
    variables = dict(getattr(function, "__globals__", {})) | _local_names(function)
    annotations = _annotations(function)
    return {name for name in annotations if _names_type(annotations[name], wanted, variables)}


def _local_names(function: Callable[..., Any]) -> dict[str, Any]:
    """Return the variables of an enclosing function that the annotations use."""
    annotate = getattr(function, "__annotate__", None)
    if not isinstance(annotate, FunctionType):
        return {}
    names = {}
    for name, cell in zip(annotate.__code__.co_freevars, annotate.__closure__ or (), strict=True):
        with suppress(ValueError):  # it has no value yet
            names[name] = cell.cell_contents
    return names


def _annotations(function: Callable[..., Any]) -> dict[str, Any]:
    """Return the annotations of a function as text, unless someone has assigned their values."""
    annotate = getattr(function, "__annotate__", None)
    if not isinstance(annotate, FunctionType):
        return getattr(function, "__annotations__", {})
    try:
        return call_annotate_function(_copy(annotate), Format.STRING)
    except NameError:  # a library's own `__annotate__` may need its global names
        return {}
    except TypeError:  # it has no form as text, like an f-string with a format
        return call_annotate_function(annotate, Format.FORWARDREF)


def _is_type(value: object, wanted: type) -> bool:
    return (get_args(value)[0] if get_origin(value) is Annotated else value) is wanted


def _names_type(annotation: object, wanted: type, variables: dict[str, Any]) -> bool:
    """Return whether an annotation means a class, in a module with these global variables."""
    if not isinstance(annotation, str):
        return _is_type(annotation, wanted)
    match = _NAMED_TYPE.match(annotation)
    if match is None:
        return False

    path = match[1]
    if path.rpartition(".")[2] != wanted.__name__:
        # It may be an alias. Reading the dictionary doesn't run a lazy import.
        return _is_type(variables.get(path), wanted)

    # Other libraries have classes with the same name, so this one name has to be evaluated.
    try:
        return eval(path, variables) is wanted  # noqa: S307  (a dotted name in the user's code)
    except NameError, AttributeError, ImportError:
        return True  # for example, it is only imported under `if TYPE_CHECKING:`
