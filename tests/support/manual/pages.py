"""Reads Markdown pages, and runs their `console` blocks in a real shell."""

import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

from support.offline.loopback_only import python_path
from support.processes import program
from support.processes.free_ports import free_port
from support.processes.nodes import PATIENT_SERVERS
from support.servers.rqlite_cluster import PROGRAM

CLOCK = ("LD_PRELOAD", "CLOCK_SHIFT_S", "TZ")
ROOT = Path(__file__).resolve().parents[3]
PAGES = [
    ROOT / "README.md",
    ROOT / "CONTRIBUTING.md",
    *sorted((ROOT / "maintainers").glob("*.md")),
    *sorted((ROOT / "docs").rglob("*.md")),
]
FENCE = re.compile(r"^```(\w+)?[ \t]*([^\n]*)\n(.*?)^```[ \t]*$", re.MULTILINE | re.DOTALL)
HIDDEN = re.compile(r"^<!-- (console)[ \t]*([^\n]*)\n(.*?)^-->$", re.MULTILINE | re.DOTALL)
"""A comment that is run like a `console` block: set-up and waiting, which readers don't see."""
NEW_EXAMPLE = "<!-- new example -->"
"""The blocks after this line run in a new shell, in an empty directory."""
PORTS = ("9091", "9092", "8005", "7071", "7072", "7073")
"""The ports on pages: two APIs, the bus, and a cluster's nodes. Tests replace them by free ones."""

# What differs between runs, in the order in which it is replaced.
MASKS = (
    (r"\x1b\[[0-9;]*m", ""),
    (r"\d{4}-\d\d-\d\dT\d\d:\d\d(:\d\d(\.\d+)?)?(Z|[+-]\d\d:\d\d)?", "<time>"),
    (r"\b((\d{4}-)?\d\d-\d\d )?\d\d:\d\d:\d\d\b( (CES?T|E[DS]T|UTC)\b)?", "<time>"),
    (r"\b\d+-\d{16}[-\w]*", "<run>"),
    (r"\b[0-9a-f]{32}\b", "<token>"),
    (r"[\w.-]+:909\d\b(?!/)", "<node>"),
    (r"\beb_[0-9a-f]{24}\b", "<key>"),
    (r"\bwhsec_[\w+/]+=*", "<secret>"),
    (r"\b[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[0-9a-f]{4}-[0-9a-f]{12}\b", "<uuid>"),
    (r"\b[\w-]{43}\b", "<secret>"),
    (r"\b\d+\.\d+\b", "<number>"),
    (r"[ \t]+", " "),
)
EXIT_CODE = re.compile(r"\s+# exit code (\d+)$")
LOOKS = re.compile(
    r"everbell (status|run list|run logs|hold list|node list|job (get|list)|verify|why)"
    r"|redis-cli .* (SCARD|XLEN)|curl (?!.*(-X|-d|--data))"
)
WAITS = re.compile(r"run \S+ is queued: |note: no node is running")
"""Only printed on a busy machine, or by a page that needs no node. Readers have one."""
HOME = "/srv"
"""Pages show this for the directory in which their commands run."""
USER_HOME = "/home/USER"
"""And this for the home of the user who types them."""
IN_BACKGROUND = re.compile(r" &( echo \$! .*)?$")
STARTS_NODE = re.compile(r"everbell start .*2>>? (\S+) &")
STARTS_WEB_SERVER = re.compile(r"(receiver\.py|uvicorn) .* &$")
PATIENCE_S = 120.0


@dataclass
class Block:
    """One fenced block: its language, the rest of the info line, its text, and its first line.

    ``varies``: the info line ends with that word, because the output depends on the time.
    """

    language: str
    info: str
    text: str
    line: int
    varies: bool = False


@dataclass
class Step:
    """One command of a `console` block, and the output that the page shows."""

    command: str
    line: int
    shown: list[str] = field(default_factory=list)
    varies: bool = False


@dataclass
class Example:
    """A part of a page whose blocks belong together. ``lines`` has the numbers of its lines."""

    page: Path
    lines: range

    def __str__(self) -> str:
        return f"{self.page.relative_to(ROOT)}:{self.lines.start}"

    def blocks(self, *languages: str) -> list[Block]:
        """Return its blocks in these languages, in order."""
        return [block for block in blocks(self.page, *languages) if block.line in self.lines]

    def steps(self, *infos: str) -> list[Step]:
        """Return the steps of its `console` blocks with these infos; "" selects plain blocks."""
        selected = [block for block in self.blocks("console") if block.info in infos]
        return [step for block in selected for step in steps(block)]


def examples_of(page: Path) -> list[Example]:
    """Split a page at each line NEW_EXAMPLE."""
    lines = page.read_text().splitlines()
    starts = [number for number, line in enumerate(lines, 1) if line == NEW_EXAMPLE]
    bounds = [1, *starts, len(lines) + 1]
    return [Example(page, range(start, end)) for start, end in pairwise(bounds)]


def blocks(page: Path, *languages: str) -> list[Block]:
    """Return the fenced and hidden blocks of a page in these languages, in order."""
    text = page.read_text()
    return [
        Block(
            m[1] or "",
            m[2].removesuffix("varies").strip(),
            m[3],
            text.count("\n", 0, m.start()) + 2,
            m[2].endswith("varies"),
        )
        for m in sorted([*FENCE.finditer(text), *HIDDEN.finditer(text)], key=re.Match.start)
        if (m[1] or "") in languages
    ]


def steps(block: Block) -> list[Step]:
    """Split a `console` block at its prompts; quotes, `\\` and `<<'EOF'` continue a command."""
    found: list[Step] = []
    going_on = False
    until = ""
    prompts = ("$ ", "# ") if block.info == "root" else ("$ ",)
    for number, line in enumerate(block.text.splitlines(), block.line):
        if going_on:
            found[-1].command += "\n" + line
        elif line.startswith(prompts):
            found.append(Step(line[2:], number, varies=block.varies))
        else:
            assert found, f"line {number}: output before the first command"
            found[-1].shown.append(line)
            continue
        if heredoc := re.search(r"<<'(\w+)'", line):
            until = heredoc[1]
        elif line == until:
            until = ""
        # An apostrophe in a comment opens no quote.
        without_comments = re.sub(r"  # .*", "", found[-1].command)
        quoted = without_comments.count("'") % 2 == 1
        going_on = bool(until) or quoted or line.endswith("\\")
    return found


def masked(text: str) -> str:
    """Replace everything that differs between runs."""
    for pattern, word in MASKS:
        text = re.sub(pattern, word, text)
    return text.rstrip()


def _is_like(wanted: list[str], printed: str) -> bool:
    """Return whether half of the wanted lines were printed, with any numbers."""
    plain = [re.sub(r"\d+|\bCES?T\b", "0", it).strip() for it in (printed, *wanted)]
    return 2 * sum(it in plain[0] for it in plain[1:]) >= len(wanted)


def differs(shown: list[str], printed: list[str], *, varies: bool = False) -> str:
    """Return how output differs from what a page shows; "" if it doesn't.

    `...` alone on a line stands for any number of lines, inside a line for any text. If a page
    shows no output, it isn't checked.
    """
    if not shown:
        return ""
    wanted = [masked(line) for line in shown]
    lines = [line for line in printed if line.strip() and not WAITS.match(line)]
    lines = [line for line in lines if "` was read in " not in line]  # by this machine's zone
    got = "\n".join(masked(line) for line in lines)
    pattern = ""
    for line in wanted:
        if not line:
            continue
        if line == "...":
            pattern += r"(?:.*\n)*?"
        else:
            pattern += ".*?".join(re.escape(part) for part in line.split("...")) + r"\n"
    if re.fullmatch(pattern, got + "\n") or (varies and _is_like(wanted, got)):
        return ""
    return "the page shows\n  {}\nbut this came\n  {}".format(
        "\n  ".join(wanted), got.replace("\n", "\n  ")
    )


def check(shell: Shell, found: Iterable[Step], page: str) -> None:
    """Run steps; fail at the first one with another exit code or output than its page shows.

    Commands that only read, after a `sleep`, are repeated, because a busy machine may need more
    time than the page waits.
    """
    slept = False
    for step in found:
        end = time.monotonic() + (PATIENCE_S if slept and LOOKS.match(step.command) else 0)
        while why := _unlike(shell, step):
            assert time.monotonic() < end, f"{page}:{step.line}: $ {step.command}\n{why}"
            time.sleep(0.3)
        slept = "sleep" in step.command or (slept and bool(LOOKS.match(step.command)))


def _unlike(shell: Shell, step: Step) -> str:
    printed, code = shell.run(step.command)
    expected = EXIT_CODE.search(step.command)
    if code != (int(expected[1]) if expected else 0):
        return f"exit code {code}\n" + "\n".join(printed)
    return differs(step.shown, printed, varies=step.varies)


def replace_ports(text: str, ports: dict[str, str]) -> str:
    """Replace whole numbers only: a run's id or another port may contain the same digits."""
    return re.sub(r"\d+", lambda number: ports.get(number[0], number[0]), text)


class Shell:
    """A bash that keeps its state between commands, like a reader's terminal.

    ``installed``: run the installed program, as readers do, not the one that starts faster.
    ``is_home``: the directory is also the user's home.
    """

    def __init__(self, directory: Path, *, installed: bool = False, is_home: bool = False) -> None:
        self.directory = directory
        self.ports = {port: str(free_port()) for port in PORTS}
        self.script = directory.parent / "step.sh"
        self._starting: dict[str, Callable[[], bool]] = {}
        self.master, slave = os.openpty()
        places = [str(Path(sys.executable).parent), str(PROGRAM.parent), os.environ["PATH"]]
        if not installed:
            places.insert(0, str(directory.parent))
            program.write_script(directory.parent / "everbell")
        self._user_home = tempfile.mkdtemp(prefix="home-", dir=directory.parent)
        self.process = subprocess.Popen(
            ["bash", "--noprofile", "--norc"],
            cwd=directory,
            stdin=subprocess.PIPE,
            stdout=slave,
            stderr=slave,
            text=True,
            start_new_session=True,
            env={
                "PATH": ":".join(places),
                "HOME": str(directory) if is_home else self._user_home,
                "LANG": "C.UTF-8",
                "COLUMNS": "200",
                "NO_COLOR": "1",
                "PYTHONPATH": python_path(),
                "SSL_CERT_FILE": os.devnull,  # as in all tests: reading the real one is slow
                "EVERBELL_SERVER_PORT": self.ports["9091"],
                "EVERBELL_BUS_PORT": self.ports["8005"],
                "CHECKOUT": str(ROOT),
                "GOCACHE": os.environ.get("GOCACHE", str(Path.home() / ".cache" / "go-build")),
                **PATIENT_SERVERS,
                # The clock of the tests (scripts/on_dates.py), for the servers too.
                **{name: os.environ[name] for name in CLOCK if name in os.environ},
            },
        )
        os.close(slave)

    def run(self, command: str) -> tuple[list[str], int]:
        """Run one command; return the lines that it printed, and its exit code."""
        assert self.process.stdin is not None
        if IN_BACKGROUND.search(command):
            self._expect_server(command)
        else:
            self._wait_for_servers()
        self.script.write_text(replace_ports(command, self.ports) + "\n")
        end = "--end-of-step--"
        self.process.stdin.write(f". {self.script} < /dev/null\nprintf '\\n{end} %d\\n' $?\n")
        self.process.stdin.flush()
        seen = b""
        while not (last := re.search(rb"\n%s (\d+)\r?\n" % end.encode(), seen)):
            seen += os.read(self.master, 65536)
        text = seen[: last.start()].decode().replace("\r\n", "\n")
        text = replace_ports(text, {port: shown for shown, port in self.ports.items()})
        text = text.replace(self._user_home, USER_HOME)
        return text.replace(str(self.directory), HOME).splitlines(), int(last[1])

    def _expect_server(self, command: str) -> None:
        if node := STARTS_NODE.search(command):
            log = Path(f"/proc/{self.process.pid}/cwd").resolve() / node[1]
            log.write_text("")
            self._starting[command] = lambda: b"Ctrl-C to stop" in log.read_bytes()
        elif STARTS_WEB_SERVER.search(command):
            self._starting[command] = self._is_listening

    def _is_listening(self) -> bool:
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", int(self.ports["9092"]))) == 0

    def _wait_for_servers(self) -> None:
        """Let servers start, as they do while a reader types the next command."""
        end = time.monotonic() + PATIENCE_S
        while self._starting:
            command, is_ready = self._starting.popitem()
            while not is_ready():
                assert time.monotonic() < end, f"did not get ready: $ {command}"
                time.sleep(0.05)

    def close(self) -> None:
        """Stop the shell and everything that it started."""
        assert self.process.stdin is not None
        self.process.stdin.close()
        try:
            os.killpg(self.process.pid, signal.SIGKILL)
        except ProcessLookupError:
            pass
        self.process.wait(60)
        os.close(self.master)
