"""Turns a service of systemd into the action of a job.

A single ``ExecStart=`` usually becomes a command. Several steps, as with ``ExecStartPre=``, become
a script.

Units belong either to the system's systemd or to a user's own (``systemctl --user``).
``units.account`` is that user's account, and None for the system. ``units.user`` is that user's
name, or ``root``. A service of the system can name another user with ``User=``.
"""

import glob
import pwd
import re
import shlex
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from everbell import presence
from everbell.compat.both_days import NotImported
from everbell.compat.systemd import syntax
from everbell.compat.systemd.accounts import account_of
from everbell.compat.systemd.conditions import ANALYZE
from everbell.compat.systemd.units import Directories, Unit
from everbell.domain.messages import Do, Message, Text

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_STEPS = ("ExecCondition", "ExecStartPre", "ExecStart", "ExecStartPost")
_NAME = r"[A-Za-z_][A-Za-z0-9_]*"
_REFERENCE = re.compile(rf"\$(?:({_NAME})|\{{({_NAME})(?::([-+])([^{{}}]*))?\}})")
_UNLESS_255 = " || exit $(($? == 255 ? 255 : 0))"
"""Any other exit code of ``ExecCondition=`` skips the service without a failure."""
_LSB = """SUCCESS FAILURE INVALIDARGUMENT NOTIMPLEMENTED NOPERMISSION NOTINSTALLED NOTCONFIGURED
    NOTRUNNING"""
_BSD = """USAGE DATAERR NOINPUT NOUSER NOHOST UNAVAILABLE SOFTWARE OSERR OSFILE CANTCREAT IOERR
    TEMPFAIL PROTOCOL NOPERM CONFIG"""
_EXIT_CODES = {
    **{str(code): code for code in range(256)},
    **{name: code for code, name in enumerate(_LSB.split())},
    **{name: code for code, name in enumerate(_BSD.split(), 64)},
}
"""The words of ``SuccessExitStatus=``, except for signals and systemd's own errors."""
_SYSTEM_DIRECTORIES = {
    "C": "/var/cache",
    "D": "/usr/share",
    "E": "/etc",
    "L": "/var/log",
    "S": "/var/lib",
    "t": "/run",
}


_USER_DIRECTORIES = {
    "C": ".cache",
    "D": ".local/share",
    "E": ".config",
    "L": ".local/state/log",
    "S": ".local/state",
}
LINGER = Path("/var/lib/systemd/linger")


class Manager(NamedTuple):
    """The systemd that runs the ``units``. ``is_local``: the jobs will run on this machine."""

    host: str
    units: Directories
    is_local: bool = True

    def expand(self, text: str, unit: str) -> str:
        """Replace the specifiers, such as ``%i``, in a value of a unit. Raises NotImported."""
        stem = unit.rpartition(".")[0]
        prefix, _, instance = stem.partition("@")
        specifiers = {"%": "%", "n": unit, "N": stem, "u": self.units.user}
        specifiers |= {"T": "/tmp", "V": "/var/tmp"}  # noqa: S108
        specifiers |= {"H": self.host, "l": self.host.partition(".")[0]}
        for letter, part in {"p": prefix, "i": instance, "j": prefix.rpartition("-")[2]}.items():
            specifiers |= {letter: part, letter.upper(): syntax.unquoted(part.replace("-", "/"))}
        specifiers["f"] = "/" + (specifiers["I"] or specifiers["P"]).lstrip("/")
        specifiers |= _SYSTEM_DIRECTORIES
        if account := account_of(self.units.user):
            specifiers |= {"h": account.pw_dir, "U": str(account.pw_uid), "G": str(account.pw_gid)}
            specifiers["s"] = account.pw_shell
        # A user's own systemd has its own directories in place of the system's.
        if account := self.units.account:
            specifiers |= {
                key: f"{account.pw_dir}/{folder}" for key, folder in _USER_DIRECTORIES.items()
            }
            specifiers["t"] = f"/run/user/{account.pw_uid}"

        def value(match: re.Match[str]) -> str:
            if match[1] not in specifiers:
                raise NotImported(f"the specifier {match[0]} is not supported; % is written as %%")
            return specifiers[match[1]]

        return re.sub(r"%([A-Za-z0-9%])", value, text)

    def tests(self, kind: str, unit: Unit) -> list[str]:
        """Return the ``Condition`` or ``Assert`` settings, as arguments of ``systemd-analyze``.

        A unit remembers which settings were read, so that the import can warn about the rest. This
        reads them, so a second call for the same unit and kind returns nothing.
        """
        return [
            f"{key}={self.expand(value, unit.name).replace('%', '%%')}"
            for key in unit.unread()
            if re.fullmatch(f"{kind}[A-Za-z]+", key)
            for value in unit.all(key)
        ]


class _Step(NamedTuple):
    """A command of a service. In a script, the text ``on_failure`` follows it."""

    argv: list[str]
    on_failure: str = ""

    def script_line(self) -> str:
        # `env` runs the program even if the shell has a command of that name.
        argv = self.argv if "/" in self.argv[0] else ["env", *self.argv]
        return shlex.join(argv) + self.on_failure


class Service:
    """Reads one service. ``warnings`` says what will differ."""

    def __init__(self, unit: Unit, manager: Manager) -> None:
        self._unit = unit
        self._manager = manager
        self.warnings: list[Text] = []
        words = " ".join(unit.all("SuccessExitStatus")).split()
        self.codes = sorted({_EXIT_CODES[word] for word in words if word in _EXIT_CODES} - {0})
        """The exit codes besides 0 that are success. A script tests them itself."""
        if others := " ".join(word for word in words if word not in _EXIT_CODES):
            consequence = "is not carried over: a run that ends in that way fails"
            self.warnings.append(f"SuccessExitStatus={others:.60} {consequence}")

    def action(self) -> dict[str, Any]:
        """Return a command, or a script if there are several steps. Raises NotImported."""
        unit = self._unit
        for key in ("RootDirectory", "RootImage"):
            if unit.last(key):
                raise NotImported(f"{key}= is not supported, and the command would run outside it")

        # `user` is the name from User=, if any. `account` is who the service really runs as, and
        # None if this machine doesn't know that user.
        user = self._user()
        unit_owner = self._manager.units.account
        account = account_of(user or self._manager.units.user)

        # Like systemd, set HOME and the like only with User=, or in a user's own systemd.
        env = {"PATH": PATH}
        if account and (user or unit_owner):
            name = account.pw_name
            env |= {
                "HOME": account.pw_dir,
                "LOGNAME": name,
                "USER": name,
                "SHELL": account.pw_shell,
            }
        if unit_owner:
            self._add_session(env, unit_owner)
        env |= self._environment()

        action: dict[str, Any] = self._program(env)
        action |= {"cwd": self._directory(account), "env": env}
        action["umask"] = (unit.last("UMask") or "022").zfill(3)
        if user:
            action["user"] = account.pw_name if account else user
        if unit.last("KillMode") in {"process", "none"} or unit.last("Type") == "forking":
            action["keep_background"] = True
        return action

    def _user(self) -> str:
        """Return the user that the service names; "" = that of its systemd. Raises NotImported."""
        user = self._setting("User")
        unit_owner = self._manager.units.account
        if unit_owner is not None:
            # A user's own systemd can't switch to another user.
            if user and account_of(user) != unit_owner:
                raise NotImported(f"a timer of {unit_owner.pw_name} can't run as User={user}")
            return ""
        if syntax.is_true(self._unit.last("DynamicUser")):
            self.warnings.append(f"DynamicUser= is not carried over; it runs as {user or 'nobody'}")
            user = user or "nobody"
        return user

    def _add_session(self, env: dict[str, str], account: pwd.struct_passwd) -> None:
        """Add the variables that a user's systemd gives its services."""
        runtime = f"/run/user/{account.pw_uid}"
        name = account.pw_name
        env |= {"XDG_RUNTIME_DIR": runtime, "DBUS_SESSION_BUS_ADDRESS": f"unix:path={runtime}/bus"}
        for file in self._manager.units.environment_files():
            for key, value in syntax.variables(self._manager.units.read(file)).items():
                env[key] = _REFERENCE.sub(lambda reference: _referenced(reference, env), value)
        if not (LINGER / name).exists():
            self.warnings.append(
                f"the job also runs while {name} is logged out, when {runtime} and the session bus"
                f" are missing; `loginctl enable-linger {name}` keeps them"
            )

    def timeout_s(self) -> float:
        """Return how long the service may run; 0 = no limit. Raises NotImported."""
        unit = self._unit
        # Each setting is read, so that none is reported as left out.
        start = unit.last("TimeoutSec")
        start = unit.last("TimeoutStartSec") or start
        whole = unit.last("RuntimeMaxSec")
        # Only a oneshot service is "starting" until it ends.
        return syntax.seconds((start if unit.last("Type") == "oneshot" else whole) or "0")

    def _expand(self, text: str) -> str:
        return self._manager.expand(text, self._unit.name)

    def _setting(self, key: str) -> str:
        return self._expand(self._unit.last(key))

    def _directory(self, account: pwd.struct_passwd | None) -> str:
        """Return the working directory by systemd's rules. Raises NotImported.

        ``~`` is the home directory, and a leading ``-`` makes the directory optional. Without one,
        the system's services start in ``/``, and those of a user's own systemd in the home.
        """
        setting = self._setting("WorkingDirectory")
        is_required = not setting.startswith("-")
        path = setting.removeprefix("-")
        if (
            path != "~"
            and path
            and (is_required or Path(path).is_dir() or presence.is_unknown(path))
        ):
            return path
        if path != "~" and not self._manager.units.account:
            return "/"
        if account is None:
            raise NotImported("the home directory of its user is unknown on this machine")
        return account.pw_dir

    def _environment(self) -> dict[str, str]:
        env = {}
        for line in self._unit.all("Environment"):
            for word in syntax.raw_words(line):
                name, equals, value = self._expand(syntax.unquoted(word)).partition("=")
                if equals and re.fullmatch(_NAME, name):
                    env[name] = value
                else:
                    self.warnings.append("Environment= has a word that is not NAME=VALUE")
        for setting in map(self._expand, self._unit.all("EnvironmentFile")):
            is_required = not setting.startswith("-")
            path = setting.removeprefix("-")
            # Without a match, reading the path reports a required file as missing.
            files = sorted(glob.glob(path)) or [path]  # noqa: PTH207
            for file in files:
                try:
                    text = self._manager.units.read(Path(file))
                except NotImported as error:
                    if is_required or not isinstance(error.__cause__, FileNotFoundError):
                        raise
                    continue
                if re.search("[\udc80-\udcff]", text):
                    raise NotImported(f"{file} is not UTF-8 text")
                env |= syntax.variables(text)
                advice = Message(
                    t"import again when it changes, and move passwords to `{Do('secret')}`"
                )
                self.warnings.append(
                    Message(t"the variables of {file} are copied into the job; {advice}")
                )
        return env

    def _program(self, env: Mapping[str, str]) -> dict[str, Any]:
        if not self._unit.all("ExecStart"):
            raise NotImported(f"{self._unit.name} has no ExecStart=")
        steps = [
            self._step(key, words, env)
            for key in _STEPS
            for line in self._unit.all(key)
            for words in _commands(line)
        ]
        if self._manager.is_local:
            self._warn_about_missing_programs(steps)

        asserts = self._manager.tests("Assert", self._unit)
        if len(steps) == 1 and not steps[0].on_failure and not asserts:
            return {"kind": "command", "argv": steps[0].argv}

        # With `set -e`, a code from SuccessExitStatus= would end the script. So `accept` turns
        # these codes into success, and restores any other code for the step's `on_failure`.
        if codes := "|".join(map(str, self.codes)):
            accept = f" || {{ code=$?; case $code in {codes}) ;; *) (exit $code) ;; esac; }}"
            steps = [_Step(step.argv, accept + step.on_failure) for step in steps]
        if asserts:
            steps.insert(0, _Step([*ANALYZE, *asserts]))
        lines = [step.script_line() for step in steps]
        return {"kind": "script", "text": "\n".join(["#!/bin/sh", "set -e", *lines, ""])}

    def _warn_about_missing_programs(self, steps: list[_Step]) -> None:
        for step in steps:
            program = step.argv[0]
            if not shutil.which(program, path=PATH):
                self.warnings.append(f"{program} is not found on this machine, so its runs fail")

    def _step(self, key: str, words: list[str], env: Mapping[str, str]) -> _Step:
        """Return the arguments of a command, and what a script does if it fails."""
        first, *rest = (self._expand(syntax.unquoted(word)) for word in words)
        # Prefixes of the program: `-` ignores a failure, `@` takes the next word as argv[0], `:`
        # turns off variables, `+` and `!` keep root's rights, and `|` asks for the user's shell.
        program = first.lstrip("-@:+!|")
        marks = first.removesuffix(program)
        if not program or "|" in marks:
            raise NotImported(f"{key}= must begin with a program")
        if "@" in marks:
            rest = rest[1:]
            self.warnings.append(f"{key}=@ is not carried over: the program keeps its own name")
        if {"+", "!"} & set(marks) and self._unit.last("User"):
            self.warnings.append(f"{key}={marks} is not carried over: it runs as the job's user")
        if ":" not in marks:
            rest = [argument for word in rest for argument in self._with_variables(word, env)]
        argv = [program, *rest]
        if "-" in marks:
            return _Step(argv, " || true")
        if key == "ExecCondition":
            return _Step(argv, _UNLESS_255)
        return _Step(argv)

    def _with_variables(self, word: str, env: Mapping[str, str]) -> list[str]:
        """Return the arguments for a word: ``$A`` is split into words, ``${A}`` is not."""

        def value(name: str) -> str:
            if name not in env:
                self.warnings.append(f"${name} is not set, so it is empty in the command")
            return env.get(name, "")

        def replacement(match: re.Match[str]) -> str:
            return value(match[1]) if match[1] else "$"

        if re.fullmatch(rf"\${_NAME}", word):
            return [syntax.unquoted(part) for part in syntax.raw_words(value(word[1:]))]
        return [re.sub(rf"\$\$|\$\{{({_NAME})\}}", replacement, word)]


def _referenced(reference: re.Match[str], env: Mapping[str, str]) -> str:
    """Return the value of ``$A``, ``${A}``, ``${A:-default}`` or ``${A:+other}``."""
    bare_name, braced_name, operator, alternative = reference.groups()
    value = env.get(bare_name or braced_name, "")
    if operator == "+":
        return alternative if value else ""
    return value or alternative or ""


def _commands(line: str) -> Iterator[list[str]]:
    """Yield the words of each command in a line, which ``;`` separates."""
    words: list[str] = []
    for word in [*syntax.raw_words(line), ";"]:
        if word != ";":
            words.append(";" if word == r"\;" else word)
        elif words:
            yield words
            words = []
