"""Finds secrets in the arguments of a command that a shell reads as its program."""

import re
from collections.abc import Iterator, Mapping, Sequence

from everbell.domain.errors import FieldProblem
from everbell.domain.jobs.action_rules import SECRET_REFERENCE
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.job_rules import actions_of
from everbell.domain.shell.lines import ShellLine, read_line
from everbell.domain.shell.texts import shell_texts

_PLAIN = re.compile(r"[A-Za-z0-9_@%+=:,./\x80-\U0010ffff-]*+")
"""A value that a shell takes as it is, with or without quotes."""
_PLACEHOLDER = "EverbellSecretValue"
_WILDCARD = re.compile(r"[*?\[]")
_UNMATCHED_MIN = 8
"""A pattern with this many ordinary characters of a secret matches no file, and so is kept."""
_JOIN_WORDS = frozenset({"eval", "ssh", "watch"})
"""Commands that join their arguments, and have a shell read the result."""
_KEEP_VARIABLE = {
    "sudo": "--preserve-env=",
    "su": "-w ",
    "runuser": "-w ",
    "docker": "-e ",
    "podman": "-e ",
}
"""Programs that pass a variable on only with this option. Without it, the shell sees no value."""
_DROP_VARIABLES = frozenset({"ssh", "kubectl"})
_TEXTS_MAX = 32
"""How many texts are read for one secret. With more, only a plain value counts as harmless."""


def shell_text_problems(
    definition: Definition, stored: Definition | None
) -> Iterator[FieldProblem]:
    """Yield the secrets that a new or changed command has in the text for a shell."""
    stored_actions = {} if stored is None else dict(actions_of(stored))
    for pointer, action in actions_of(definition):
        argv = getattr(action, "argv", ())
        if argv == getattr(stored_actions.get(pointer), "argv", ()):
            continue
        for name in secrets_in_shell_text(argv):
            message = (
                f"has `${{secret.{name}}}` in the text for a shell, which would execute parts of"
                " its value"
            )
            yield FieldProblem(f"{pointer}/argv", message, hint=variable_hint(name, argv))


def secrets_in_shell_text(argv: Sequence[str]) -> list[str]:
    """Return the names of secrets whose values a shell would execute.

    The shell may come after other programs, such as ``env`` or ``sudo``.
    """
    if not any(map(SECRET_REFERENCE.search, argv)):  # the usual case, which needs no reading
        return []
    names = (name for text in shell_texts(argv) for name in SECRET_REFERENCE.findall(text))
    return list(dict.fromkeys(names))


def variable_hint(name: str, argv: Sequence[str]) -> str:
    """Return how to give a secret to a command's shell safely."""
    variable = re.sub(r"\W|^(?=\d)", "_", name).upper()
    hint = f'set the variable `{variable}=${{secret.{name}}}` (env), and write `"${variable}"`'
    hint += " in the text"
    programs = [word.rpartition("/")[2] for text in argv for word in text.split()]
    for program, option in _KEEP_VARIABLE.items():
        if program in programs:
            hint += f"; {program} needs `{option}{variable}`"
    for program in sorted(_DROP_VARIABLES.intersection(programs)):
        hint += f"; {program} passes no variables on, so pipe the value into it"
    return hint


def interpreted_secret(argv: Sequence[str], values: Mapping[str, str]) -> str:
    """Return the name of a secret whose value a shell would split, expand or run; "" = none.

    That depends on the quotes around the reference. ``a b`` is harmless in ``'${secret.A}'``, but
    ``a'b`` is not.
    """
    remote_names: list[str] = SECRET_REFERENCE.findall(_remote_text(argv))
    for name in (*secrets_in_shell_text(argv), *remote_names):
        if _PLAIN.fullmatch(values[name]):
            continue
        marked = [word.replace(f"${{secret.{name}}}", _PLACEHOLDER) for word in argv]
        words = [SECRET_REFERENCE.sub("other", word) for word in marked]
        if not _stays_literal(words, _as_tested(values[name])):
            return name
    return ""


def _remote_text(argv: Sequence[str]) -> str:
    """Return what a shell on another machine reads, if the command is ``ssh``.

    A new job may have a secret there, because ssh can't pass a variable on.
    """
    for index, word in enumerate(argv):
        is_option_of_rsync = argv[index - 1] == "-e" and "rsync" in argv[0]
        if word.rpartition("/")[2] == "ssh" and not is_option_of_rsync:
            return " ".join(argv[index + 1 :])
    return ""


def _as_tested(value: str) -> str:
    """Return a value with changed characters where ``read_line`` would misjudge their effect."""
    tamed, wildcard_count = _WILDCARD.subn("_", value)
    if len(value) - wildcard_count >= _UNMATCHED_MIN:  # such as a URL with a query
        value = tamed
    # Bash expands `{a,b}` and `{1..3}` outside quotes, which is exactly where a space is special.
    if "}" in value and ("," in value or ".." in value):
        value = value.replace("{", " ")
    return value


def _stays_literal(argv: Sequence[str], value: str) -> bool:
    """Return whether each shell reads the same commands with a value as with ``_PLACEHOLDER``."""
    waiting = [text for text in (*shell_texts(argv), _remote_text(argv)) if _PLACEHOLDER in text]
    for _ in range(_TEXTS_MAX):
        if not waiting:
            return True
        text = waiting.pop()
        intended = read_line(text)
        filled = read_line(text.replace(_PLACEHOLDER, value))
        if not (intended.is_sure and filled.is_sure):
            return False
        if _meaning(intended, value) != _meaning(filled, value):
            return False
        waiting += (inner for inner in _inner_texts(intended) if _PLACEHOLDER in inner)
    return False


def _meaning(line: ShellLine, value: str) -> list[object]:
    """Return what a shell makes of a line, with a value in place of ``_PLACEHOLDER``."""
    meaning: list[object] = [len(line.comment_starts)]
    for command in line.commands:
        operators = [redirection.operator for redirection in command.redirections]
        targets = [redirection.target for redirection in command.redirections]
        meaning.append((command.blocks, command.separator, operators, len(command.assignments)))
        for word in (*command.assignments, *command.words, *targets, *command.data):
            text = word.value.replace(_PLACEHOLDER, value)
            meaning.append((text, word.is_expanded, word.parameters))
    return meaning


def _inner_texts(line: ShellLine) -> Iterator[str]:
    """Yield the texts that a line gives to further shells, without the quotes of the first one."""
    for command in line.commands:
        argv = command.argv
        yield from shell_texts(argv)
        for index, word in enumerate(argv):
            if word.rpartition("/")[2] in _JOIN_WORDS:
                yield " ".join(argv[index + 1 :])
                break
