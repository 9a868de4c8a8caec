"""The two systemd services, a node's and an agent's, and the text of their units."""

import hashlib
from importlib import metadata
from pathlib import Path
from typing import NamedTuple

from everbell.config.service import (
    AGENT_HOME,
    AGENT_UNIT,
    AGENT_USER,
    HOME,
    RESTART_LINES,
    SANDBOX,
    TMP_LINES,
    TMP_UNIT,
    UNIT,
    USER,
)

SHIPPED_PROGRAM = Path("/opt/everbell/bin/everbell")
"""With this program, the node's unit equals deploy/everbell.service."""
# Installed units are recognized by their exact text, so even their comments must not change.
_TEMPLATE = """\
# `{install_command}` installs this unit. Change it with `systemctl edit {name}`.
[Unit]
Description={description}
# PostgreSQL and Redis start first if they run on this machine.
After=network-online.target time-sync.target postgresql.service redis-server.service redis.service
Wants=network-online.target

[Service]
Type=notify
NotifyAccess=main
# A node that hangs for this long is killed and restarted.
WatchdogSec=30
User={user}
Group={user}
StateDirectory={user}
StateDirectoryMode={mode:04o}
WorkingDirectory={home}
{environment}ExecStart={program} {command}
# Reopens log.file, for logrotate.
# ExecReload=/bin/kill -HUP $MAINPID
Restart=always
RestartSec={restart_s}
# Invalid options or settings: a restart does not help.
RestartPreventExitStatus={final_exit_codes}
{kill_lines}
TimeoutStopSec=60
LimitNOFILE=65536

# If the kernel kills a job for lack of memory, the service continues.
OOMPolicy=continue

# Allow the node to run commands as other users (execution.project_uids, execution.user, \
or the `user`
# of a job).
AmbientCapabilities=CAP_SETUID CAP_SETGID CAP_KILL CAP_CHOWN
UMask=0077

{sandbox}[Install]
WantedBy=multi-user.target
"""
_SANDBOX_LINES = """\
# The sandbox. It also applies to jobs: they can't use sudo or Postfix's and Exim's \
sendmail, write to
# /usr and /etc, share files in /tmp or start rootless containers, and root's jobs can't \
read other users'
# private files. `everbell service install --no-sandbox` leaves it out.
CapabilityBoundingSet=CAP_SETUID CAP_SETGID CAP_KILL CAP_CHOWN
NoNewPrivileges=yes
ProtectSystem=full
PrivateTmp=yes
PrivateMounts=yes
PrivateDevices=yes
DevicePolicy=closed
ProtectProc=invisible
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectControlGroups=yes
RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6 AF_NETLINK
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
LockPersonality=yes
KeyringMode=private
RemoveIPC=yes
SystemCallArchitectures=native
# The node reads whether NTP has confirmed the clock. Without CAP_SYS_TIME, it can't set it.
SystemCallFilter=@system-service adjtimex clock_adjtime
SystemCallErrorNumber=EPERM

"""
_RESTART_COMMENT = (
    "# A restart lets running jobs finish. In a stop, they have execution.shutdown_grace (30 s)."
)
_STOP_COMMENT = (
    "# Only the node gets SIGTERM; running jobs have execution.shutdown_grace (30 s) to finish."
)
_KEEP_TMP_LINES = (
    "# Without this unit, a restart would delete the files that running jobs have in /tmp.",
    "[Unit]",
    *TMP_LINES,
)
EARLIER_UNITS = {
    "85a827751a38b4b706498f52ef9a9746": True,
    "95965879a970357916236f4451245b48": False,
}
"""The ``_digest`` of each unit of an earlier release, and whether it has the sandbox."""
_COMMENT_OF_1_2 = "; without log.file, the node would stop"
"""The end of a comment in the unit of 1.1 and 1.2, and its only difference from this version's.
Such a unit counts as current. In ``EARLIER_UNITS``, it would be replaced, which stops the node."""


class Service(NamedTuple):
    """What differs between the node's service and the agent's."""

    is_agent: bool
    description: str
    user: str
    home: Path
    mode: int
    """The permissions of ``home``."""
    unit: Path
    command: str
    restart_s: int
    final_exit_codes: str
    """After these, systemd doesn't restart the service."""
    kill_lines: tuple[str, ...]
    tmp_unit: Path | None = None
    """The unit that keeps the sandbox's /tmp during a restart."""
    environment_file: Path | None = None


NODE = Service(
    is_agent=False,
    description="Everbell cron server",
    user=USER,
    home=HOME,
    mode=0o750,
    unit=UNIT,
    command="start",
    restart_s=2,
    final_exit_codes="2",
    kill_lines=(_RESTART_COMMENT, *RESTART_LINES),
    tmp_unit=TMP_UNIT,
)
AGENT = Service(
    is_agent=True,
    description="Everbell agent",
    user=AGENT_USER,
    home=AGENT_HOME,
    mode=0o751,  # other users may enter it, because their `import crontab` reads the agent's name
    unit=AGENT_UNIT,
    command="agent start",
    restart_s=10,
    final_exit_codes="2 4",  # 4: the agent was removed
    # Unlike a node, it can't let its runs finish in a restart: no second agent could start then.
    kill_lines=(_STOP_COMMENT, "KillMode=mixed"),
    environment_file=Path("/etc/everbell-agent.env"),
)


def unit_text(service: Service, program: Path, *, has_sandbox: bool) -> str:
    """Return this version's unit for a service."""
    sandbox = _SANDBOX_LINES
    if service.tmp_unit:
        sandbox += "\n".join(_KEEP_TMP_LINES) + "\n\n"
    environment_file = service.environment_file
    return _TEMPLATE.format(
        install_command="sudo everbell service install" + (" --agent" if service.is_agent else ""),
        name=service.unit.stem,
        description=service.description,
        user=service.user,
        mode=service.mode,
        home=service.home,
        environment=f"EnvironmentFile=-{environment_file}\n" if environment_file else "",
        program=_quoted(program),
        command=service.command,
        restart_s=service.restart_s,
        final_exit_codes=service.final_exit_codes,
        kill_lines="\n".join(service.kill_lines),
        sandbox=sandbox if has_sandbox else "",
    )


class UnitPlan(NamedTuple):
    """What an install does with the unit's file."""

    text: str
    """What the file contains afterwards."""
    is_new: bool = False
    """There is no unit yet, or that of an earlier release."""
    switches_sandbox: bool = False
    is_edited: bool = False
    """A person has changed the file, so it is kept."""

    @property
    def has_sandbox(self) -> bool:
        """Whether the unit restricts jobs afterwards."""
        return SANDBOX in self.text


def plan_unit(service: Service, program: Path, *, sandbox: bool | None) -> UnitPlan:
    """Compare the installed unit with this version's. ``sandbox``: None = as it is."""
    texts = {choice: unit_text(service, program, has_sandbox=choice) for choice in (True, False)}
    if not service.unit.exists():
        return UnitPlan(texts[sandbox is not False], is_new=True)
    installed = service.unit.read_text(errors="replace")
    as_shipped = installed.replace(_quoted(program), str(SHIPPED_PROGRAM))
    had_sandbox = EARLIER_UNITS.get(_digest(as_shipped))
    if had_sandbox is not None:
        return UnitPlan(texts[had_sandbox if sandbox is None else sandbox], is_new=True)
    installed = installed.replace(_COMMENT_OF_1_2, "")
    if installed not in texts.values():
        return UnitPlan(installed, is_edited=True)
    if sandbox is not None and installed != texts[sandbox]:
        return UnitPlan(texts[sandbox], switches_sandbox=True)
    return UnitPlan(installed)


def shipped_text(name: str) -> str:
    """Return a unit of a checkout, or else the one that was installed with the package."""
    checkout = Path(__file__).resolve().parents[4] / "deploy" / name
    installed = (file for file in metadata.files("everbell") or () if file.name == name)
    return checkout.read_text() if checkout.exists() else next(installed).read_text()


def _quoted(program: Path) -> str:
    return f'"{program}"' if " " in str(program) else str(program)


def _digest(unit: str) -> str:
    return hashlib.sha256(unit.encode()).hexdigest()[:32]
