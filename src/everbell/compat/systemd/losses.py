"""Says what will happen without each setting of a unit that a job can't have."""

from collections.abc import Iterator

from everbell.compat.systemd.units import Unit
from everbell.domain.messages import Do, Message

VALUE_SHOWN = 60
_WITHOUT_EFFECT = {"Documentation", "AccuracySec", "FixedRandomDelay", "SyslogIdentifier"}
_TO_LOG = {"journal", "syslog", "inherit", "null"}
_STARTS_OTHERS = ("Wants", "Requires", "BindsTo", "Upholds")
_CONSEQUENCES = {
    ("OnFailure",): Message(
        t"it isn't started; use `{Do('alert create')}`, or `--then JOB:failure`"
    ),
    ("OnSuccess",): "it isn't started; use `--then JOB`",
    ("ExecStop",): "it isn't run; use `--then JOB:always`",
    ("Restart",): "a failed run isn't repeated; use `--retries` with `--delivery at-least-once`",
    ("Assert", "Requisite"): "the job runs without that test; use `--check`",
    ("RequiresMountsFor", "WantsMountsFor"): "the job doesn't wait for that mount; use `--check`",
    _STARTS_OTHERS: "that service no longer starts with the job; give it a job, and use `--then`",
    ("LoadCredential", "SetCredential", "ImportCredential"): Message(
        t"it is missing; use `{Do('secret')}`"
    ),
    ("Group", "SupplementaryGroups"): "the job has only the groups of its user",
    ("StandardOutput", "StandardError"): "the output is stored with the run instead",
    ("StandardInput",): "the program's input is empty",
    tuple(
        f"{kind}Directory" for kind in ("Cache", "Configuration", "Logs", "Runtime", "State")
    ): "the directory isn't created, and its variable isn't set",
}
"""What happens without a setting, by the beginning of its name. A job usually still works without
the settings that aren't listed."""
_PROTECTIONS = (
    # What must be true before a run.
    *("Assert", "Requisite", "RequiresMountsFor"),
    # The sandbox.
    *("Private", "Protect", "Restrict", "SystemCall", "IPAddress", "SocketBind", "Device"),
    *("ReadOnly", "Inaccessible", "NoExec", "BindPaths", "BindReadOnly", "TemporaryFileSystem"),
    *("RootDirectory", "RootImage", "NetworkNamespace", "JoinsNamespace", "AppArmor", "SELinux"),
    *("NoNewPrivileges", "CapabilityBoundingSet", "LockPersonality", "MemoryDeny", "DynamicUser"),
    # Limits.
    *("Limit", "CPUQuota", "AllowedCPUs", "MemoryHigh", "TasksMax", "IORead", "IOWrite", "Slice"),
)
"""The beginnings of the settings without which a job can do harm, such as filling the system's disk
with a backup while its own disk isn't mounted."""
_SWITCHED_OFF = {"", "no", "false", "off", "infinity"}


def lost_protections(unit: Unit) -> list[str]:
    """Return the names of the protective settings that the import hasn't used."""
    keys = [key for key in unit.unread() if key.startswith(_PROTECTIONS)]
    return [key for key in keys if unit.peek(key).lower() not in _SWITCHED_OFF]


def left_out(unit: Unit) -> Iterator[str]:
    """Yield warnings about the settings that the import hasn't used.

    Each one that can break the job gets its own warning, and all others share one.
    """
    others = []
    for key in unit.unread():
        if key in _WITHOUT_EFFECT or (key.startswith("Standard") and unit.last(key) in _TO_LOG):
            continue
        if key == "Restart" and unit.last(key) == "no":
            continue
        words = " ".join(unit.all(key)).split()
        services = [word for word in words if word.endswith(".service")]
        consequence = next(
            (text for names, text in _CONSEQUENCES.items() if key.startswith(names)), ""
        )
        # The advice fits only services, not a unit such as network-online.target.
        if key in _STARTS_OTHERS:
            if services:
                words = services
            else:
                consequence = ""
        # The value of a credential can be the password itself.
        value = "" if "Credential" in key else " ".join(words)
        setting = f"{key}={value[:VALUE_SHOWN]}"
        # RestartSec= or StateDirectoryMode= begin like a listed setting, but only tune it.
        if consequence and not key.endswith(("Mode", "Preserve", "Sec")):
            yield f"{setting} is not carried over: {consequence}"
        else:
            others.append(setting)
    if others:
        yield f"the job runs without these settings of {unit.name}: {', '.join(others)}"
