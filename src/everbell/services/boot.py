"""Runs jobs with the tag ``@reboot`` once for each boot of a machine."""

from everbell.usecases.machines.boot import (
    BOOT_GAP_US,
    FILE_NAME,
    Boot,
    start_agent_jobs,
    start_jobs,
    this_boot,
)

__all__ = ["BOOT_GAP_US", "FILE_NAME", "Boot", "start_agent_jobs", "start_jobs", "this_boot"]
