"""Finds the real program behind those that only start another, such as `sudo` or `nice`. No I/O."""

import re
from collections.abc import Sequence
from typing import NamedTuple

from everbell.domain.shell.words import is_assignment

_NO_OPTION = re.compile(r"(?!)")


class _Wrapper(NamedTuple):
    """The syntax of a program that starts another. The patterns match one word."""

    options_with_value: re.Pattern[str] = _NO_OPTION
    operand_count: int = 0
    options_that_move: re.Pattern[str] = _NO_OPTION
    """The options that start the program in another directory."""


_WRAPPERS = {
    "builtin": _Wrapper(),
    "chronic": _Wrapper(),
    "chrt": _Wrapper(operand_count=1),
    "command": _Wrapper(),
    "cronic": _Wrapper(),
    "doas": _Wrapper(re.compile(r"-n?u")),
    "env": _Wrapper(
        re.compile(r"-[uC]|--unset|--chdir"), options_that_move=re.compile(r"-C.*|--chdir.*")
    ),
    "exec": _Wrapper(re.compile(r"-a")),
    "flock": _Wrapper(
        re.compile(r"-[sxeunoF]*[wE]|--timeout|--wait|--conflict-exit-code"), operand_count=1
    ),
    "gosu": _Wrapper(operand_count=1),
    "ionice": _Wrapper(re.compile(r"-t?[cn]|--class|--classdata")),
    "nice": _Wrapper(re.compile(r"-n|--adjustment")),
    "nocache": _Wrapper(),
    "nohup": _Wrapper(),
    "run-one": _Wrapper(),
    "runuser": _Wrapper(re.compile(r"-[ugG]|--user|--group")),
    "setsid": _Wrapper(),
    "sshpass": _Wrapper(re.compile(r"-[pfdP]")),
    "stdbuf": _Wrapper(re.compile(r"-[ioe]")),
    "sudo": _Wrapper(
        re.compile(r"-[AbEHikPnS]*[ugpCDRT]|--user|--group|--chdir"),
        options_that_move=re.compile(r"-[AbEHkPnS]*[iDR].*|--login|--chdir.*|--chroot.*"),
    ),
    "taskset": _Wrapper(operand_count=1),
    "time": _Wrapper(re.compile(r"-[fo]")),
    "timeout": _Wrapper(re.compile(r"-[sk]|--signal|--kill-after"), operand_count=1),
}
_RUNUSER_PROGRAM = re.compile(r"-u.*|--user.*")
"""Without this option, `runuser` starts a shell, as `su` does."""


class Unwrapped(NamedTuple):
    """The words of a command from its real program on."""

    argv: Sequence[str]
    is_moved: bool
    """Whether a wrapper starts it in another directory, as `sudo -i` does."""

    @property
    def program(self) -> str:
        """The program's name without its directory; "" = there is none."""
        return self.argv[0].rpartition("/")[2] if self.argv else ""


def unwrapped(argv: Sequence[str]) -> Unwrapped:
    """Return a command without its known wrappers. `flock FILE -c LINE` becomes `sh -c LINE`."""
    at = 0
    is_moved = False
    while at < len(argv):
        name = argv[at].rpartition("/")[2]
        wrapper = _WRAPPERS.get(name)
        first_argument = "".join(argv[at + 1 : at + 2])
        if wrapper is None or (
            name == "runuser" and not _RUNUSER_PROGRAM.fullmatch(first_argument)
        ):
            break
        at += 1
        while at < len(argv) and (argv[at].startswith("-") or is_assignment(argv[at])):
            is_moved = is_moved or wrapper.options_that_move.fullmatch(argv[at]) is not None
            at += 2 if wrapper.options_with_value.fullmatch(argv[at]) else 1
        at += wrapper.operand_count
        if name == "flock" and "".join(argv[at : at + 1]) in {"-c", "--command"}:
            return Unwrapped(["sh", "-c", *argv[at + 1 :]], is_moved)
    return Unwrapped(argv[at:], is_moved)
