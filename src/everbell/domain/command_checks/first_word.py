"""Advice for a command whose first word only a shell understands, such as `cd`. Pure.

A job's command starts without a shell, so such a word from a crontab is looked up as a program.
"""

from everbell.domain.shell.words import is_assignment

_OF_SH = frozenset(
    {".", "cd", "eval", "exec", "export", "set", "trap", "ulimit", "umask", "unset"}
    | {"!", "{", "case", "command", "exit", "for", "if", "until", "while"}
)
BASH_WORDS = frozenset({"source", "pushd", "declare", "shopt", "[["})
"""The words that Debian's `sh` doesn't know."""


def shell_word_hint(word: str) -> str:
    """Return what to use instead of a command's first word; "" = it may be a program."""
    if not (word in _OF_SH or word in BASH_WORDS or is_assignment(word)):
        return ""
    shell = "bash" if word in BASH_WORDS else "sh"
    with_shell = f"give the whole line to a shell, in quotes: {shell} -c 'LINE'"
    if word == "cd":
        return f"set the job's `cwd` (--cwd DIR) instead, or {with_shell}"
    if word == "export" or is_assignment(word):
        return f"set the job's `env` (--env NAME=VALUE) instead, or {with_shell}"
    return with_shell
