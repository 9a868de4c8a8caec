"""The settings as a table, and the conversion of their values with an error for each problem."""

import contextlib
import math
import tomllib
from collections.abc import Iterator
from functools import cache
from typing import Annotated, Any, Literal, NamedTuple, get_args, get_origin

import msgspec

from everbell.config.passwords import MASK, without_password
from everbell.config.schema import DURATION, Settings
from everbell.domain.errors import ConfigError, FieldProblem
from everbell.domain.messages import Text
from everbell.domain.times import parse_duration


class Field(NamedTuple):
    """One setting. ``base`` is its ``type`` without annotations, ``owner`` its class."""

    section: str
    key: str
    type: Any
    base: Any
    default: Any
    owner: str

    @property
    def doc(self) -> str:
        """The description of this setting."""
        description: str = self.type.__metadata__[-1]
        return " ".join(description.split())

    @property
    def metas(self) -> tuple[Any, ...]:
        """The bounds and marks of its type."""
        return tuple(self.type.__metadata__[:-1])

    @property
    def name(self) -> str:
        """The dotted name, as in ``server.port``."""
        return f"{self.section}.{self.key}"

    @property
    def env(self) -> str:
        """The environment variable that sets it."""
        return f"EVERBELL_{self.section}_{self.key}".upper().replace(".", "_")

    def of(self, settings: Settings) -> Any:
        """Return the value of this setting."""
        value: Any = settings
        for part in self.name.split("."):
            value = getattr(value, part)
        return value


@cache
def all_fields() -> dict[str, Field]:
    """Return every setting by its dotted name, in the order of the schema."""
    sections = Settings.__annotations__.items()
    return {field.name: field for name, kind in sections for field in _fields_of(name, kind)}


def _fields_of(section: str, kind: Any, prefix: str = "") -> Iterator[Field]:
    # The schema's annotations aren't postponed. Resolving them again would slow every command.
    defaults = kind()
    for name, hint in kind.__annotations__.items():
        key = prefix + name
        if get_origin(hint) is Annotated:
            yield Field(section, key, hint, hint.__origin__, getattr(defaults, name), kind.__name__)
        else:
            yield from _fields_of(section, hint, f"{key}.")


SECRET = frozenset(
    {
        "database.password",
        "redis.password",
        "notifications.smtp.password",
        "crypto.salt",
        "sign_in.oidc.client_secret",
        "sign_in.proxy.secret",
    }
)
"""Settings whose values are never shown."""
_ADDRESSES = frozenset({"database.url", "database.addr", "redis.addr", "callbacks.proxy"})
"""Settings that may have a password even if their value has no scheme."""


def shown_value(name: str, value: Any) -> Any:
    """Return a setting's value without secrets."""
    if name in SECRET:
        return MASK if value else ""
    is_url = name in _ADDRESSES or (isinstance(value, str) and "://" in value)
    return without_password(value) if is_url else value


@cache
def section_docs() -> dict[str, str]:
    """Return the description of each section."""
    return {name: (kind.__doc__ or "").strip() for name, kind in Settings.__annotations__.items()}


def expectation(field: Field) -> str:
    """Describe the values that a setting accepts."""
    if get_origin(field.base) is Literal:
        return "one of " + ", ".join(str(choice) or '""' for choice in get_args(field.base))
    if _is_duration(field):
        example = min(30, _limit(field, "le") or 30)
        return f"a duration{_bounds(field)}, such as {example} or {example}s"
    if field.base in {int, float}:
        noun = "a whole number" if field.base is int else "a number"
        return f"{noun}{_bounds(field)}"
    if get_origin(field.base) is tuple:
        entry_type = get_args(field.base)[0]
        if get_origin(entry_type) is Literal:
            return "a list of " + ", ".join(str(choice) for choice in get_args(entry_type))
        return "a list of strings"
    if get_origin(field.base) is dict:
        if get_args(field.base)[1] is str:
            return "a table of strings"
        return "a table of numbers above 0, with keys in quotes"
    if field.base is bool:
        return "true or false"
    if any(meta.min_length for meta in field.metas):
        return "a non-empty string"
    return "a string"


def _bounds(field: Field) -> str:
    above = _limit(field, "gt")
    minimum = _limit(field, "ge")
    maximum = _limit(field, "le")
    if above is not None:
        text = f" above {above}"
    elif minimum is not None:
        text = f" of at least {minimum}"
    else:
        return ""
    return text if maximum is None else f"{text} and at most {maximum}"


def _limit(field: Field, comparison: Literal["ge", "gt", "le"]) -> Any:
    """Return a bound of a setting's type; None = it has none."""
    for meta in field.metas:
        limit = getattr(meta, comparison)
        if limit is not None:
            return limit
    return None


def read_value(field: Field, value: Any, *, text: bool) -> Any:
    """Convert a value from a file, or with ``text`` from the environment or a flag.

    Raises ConfigError; the caller adds the origin of the value.
    """
    raw = _from_text(field, value) if text and isinstance(value, str) else value
    if get_origin(field.base) is Literal and isinstance(raw, str):
        raw = _any_case(get_args(field.base), raw)
    elif isinstance(raw, str) and _is_duration(field) and not raw.strip().isdigit():
        with contextlib.suppress(ValueError):
            raw = parse_duration(raw)
    elif get_origin(field.base) is tuple and isinstance(raw, list):
        choices = _allowed(field)
        raw = [_any_case(choices, entry) if isinstance(entry, str) else entry for entry in raw]
    try:
        converted = msgspec.convert(raw, field.type, strict=not text)
    except msgspec.ValidationError, OverflowError, UnicodeEncodeError:
        raise _invalid(field, value, text=text) from None
    if isinstance(converted, float) and not math.isfinite(converted):
        raise _invalid(field, value, text=text)
    return converted


def _is_duration(field: Field) -> bool:
    return any((meta.extra or {}).get(DURATION) for meta in field.metas)


def _invalid(field: Field, value: Any, *, text: bool) -> ConfigError:
    if field.name in SECRET:
        message = f"`{field.name}` must be {expectation(field)}"
        return ConfigError(message, hint="write it in quotes")
    # Before it is shortened, which could remove the `@` after a password.
    hidden = without_password(value if isinstance(value, str) else repr(value))
    shown = f"`{hidden[:80]}`" if isinstance(value, str) else hidden
    # It is a string, but breaks a rule such as a pattern. "Must be a string" would be confusing.
    if field.base is str and isinstance(value, str) and expectation(field) == "a string":
        return ConfigError(f"`{field.name}` can't be {shown}", hint=field.doc)
    message = f"`{field.name}` must be {expectation(field)}, not {shown[:100]}"

    # The hint is the setting's description, unless quotes are the likely mistake: a number where a
    # string is needed, or a short number in quotes. `text`: the value is from a variable or a flag.
    is_text = field.base is str or str(value) in get_args(field.base)
    needs_quotes = is_text and not isinstance(value, (dict, list, str))
    # YAML reads 10:00 as the number 600, and "600" is no time of day either.
    do_quotes_help = needs_quotes and _accepts(field, str(value))
    hint = f'write it in quotes: "{value}"' if do_quotes_help else field.doc
    if not text and isinstance(value, str) and value.isdigit() and field.base in {int, float}:
        hint = f"write it without quotes: {value}" if len(value) < 10 else field.doc
    return ConfigError(message, hint=hint)


def _accepts(field: Field, text: str) -> bool:
    try:
        msgspec.convert(text, field.type)
    except msgspec.ValidationError:
        return False
    return True


def _allowed(field: Field) -> tuple[str, ...]:
    entry_type = get_args(field.base)[0]
    return get_args(entry_type) if get_origin(entry_type) is Literal else ()


def _any_case(allowed: tuple[str, ...], value: str) -> str:
    return next((choice for choice in allowed if choice.casefold() == value.casefold()), value)


def _from_text(field: Field, text: str) -> Any:
    """Parse lists (``a,b``) and tables (``k=v,k=v``), which may also be written as in TOML."""
    if get_origin(field.base) in {tuple, dict} and text.strip()[:1] in {"[", "{"}:
        # `["a", "b"]` as in TOML; anything else may be an IPv6 address.
        with contextlib.suppress(ValueError, RecursionError):
            return tomllib.loads(f"value = {text.strip()}")["value"]
    parts = [part.strip() for part in text.split(",") if part.strip()]
    if get_origin(field.base) is tuple:
        return parts
    if get_origin(field.base) is dict:
        if not all("=" in part for part in parts):
            return text
        pairs = (part.split("=", 1) for part in parts)
        return {key.strip(): value.strip() for key, value in pairs}
    return text if field.base is str else text.strip()


def json_schema() -> dict[str, Any]:
    """Return the JSON schema of a native configuration file, for editors."""
    schema: dict[str, Any] = msgspec.json.schema(Settings)
    for field in all_fields().values():
        name = field.key.rpartition(".")[2]
        schema["$defs"][field.owner]["properties"][name]["description"] = field.doc
    return {"title": "Everbell configuration", **schema}


class Collector:
    """The settings given so far, with the origin of each, and the problems found."""

    def __init__(self) -> None:
        self.values: dict[str, Any] = {}
        self.origins: dict[str, str] = {}
        self.notes: list[Text] = []
        self.problems: list[FieldProblem] = []
        self._file_keys: dict[str, str] = {}

    def problem(self, name: str, message: Text, hint: Text = "") -> None:
        """Add a problem with a setting."""
        pointer = "/" + name.replace(".", "/")
        self.problems.append(FieldProblem(pointer, message, hint=hint, code="invalid_config"))

    def put(
        self, name: str, value: Any, origin: str, *, text: bool, key: str | None = None
    ) -> None:
        """Store a value, or record a problem. ``key`` is the name in the file, if it differs."""
        try:
            self.values[name] = read_value(all_fields()[name], value, text=text)
        except ConfigError as error:
            explanation = error.message.replace(f"`{name}`", f"`{key or name}`")
            message = f"{origin}: {explanation}"
            if not any(problem.message == message for problem in self.problems):
                self.problem(name, message, error.advice)
        else:
            self.origins[name] = origin

    def put_from_file(self, name: str, value: Any, key: str, origin: str) -> None:
        """Take a value that the file sets under ``key``; another key for it is a problem."""
        first_key = self._file_keys.setdefault(name, key)
        if first_key != key:
            message = f"{origin}: `{key}` and `{first_key}` both set `{name}`"
            self.problem(name, message, "remove one of them")
            return
        self.put(name, value, origin, text=False, key=key)

    def raise_problems(self) -> None:
        """Raise ConfigError with all problems, if there are any."""
        if self.problems:
            first = self.problems[0]
            raise ConfigError(first.message, hint=first.hint, problems=tuple(self.problems))
