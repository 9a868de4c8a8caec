"""Reads what Linux shows about the signals of this process and its threads."""

from pathlib import Path


def lists_signal(directory: str, field: str, number: int) -> bool:
    """Return whether a field of the ``status`` in a directory of /proc has a signal.

    False if the file can't be read, as on other systems.
    """
    try:
        status = Path(directory, "status").read_text(errors="replace")
    except OSError:
        return False
    masks = [line.split()[1] for line in status.splitlines() if line.startswith(f"{field}:")]
    return any(int(mask, 16) & 1 << (number - 1) for mask in masks)
