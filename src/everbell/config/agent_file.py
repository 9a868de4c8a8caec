"""The file in which an agent keeps its server's address and its credential."""

import contextlib
from pathlib import Path

import msgspec

from everbell.config import service
from everbell.config.secrets import write_private
from everbell.domain.agents.agents import NAME
from everbell.domain.errors import ConfigError
from everbell.domain.file_text import file_text

FILE_NAME = ".everbell-agent"
NAME_FILE = "agent-name"
"""Has the agent's name, for other users of its machine."""


class AgentFile(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the file."""

    url: str
    key: str
    secret: str
    name: str = ""
    allow_http: bool = False
    """Whether an unencrypted ``url`` was accepted."""
    start: int = 0
    """The number of the agent's latest session with the server. Each new session takes a higher
    one, so that the server doesn't take a new process for the previous one."""
    boot: str = ""
    """The id of the machine's boot that was last reported, so that each reboot is reported once."""


def read_agent_file(path: Path) -> AgentFile | None:
    """Return the content of the file; None = there is none. Raises ConfigError, OSError."""
    try:
        return msgspec.json.decode(file_text(path.read_bytes()), type=AgentFile)
    except FileNotFoundError:
        return None
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        hint = "delete it, remove the agent on the server, and add it again"
        raise ConfigError(f"{path} is damaged: {error}", hint=hint) from None


def write_agent_file(path: Path, content: AgentFile) -> None:
    """Replace the file; only its owner can read it. Raises OSError."""
    write_private(path, msgspec.json.format(msgspec.json.encode(content)) + b"\n", replace=True)


def local_agent(directory: Path) -> str:
    """Return the name of the agent in a directory, or of this machine's service; "" = none."""
    for home in (directory, service.AGENT_HOME):
        with contextlib.suppress(OSError, UnicodeDecodeError):
            with (home / NAME_FILE).open("rb") as file:
                name = file_text(file.read(1024)).strip()
            if NAME.match(name):
                return name
    return ""
