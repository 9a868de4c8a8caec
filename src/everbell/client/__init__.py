"""Everbell from another program, over HTTP: ``Client`` and ``AsyncClient``.

Imports nothing else of Everbell. Names are loaded on first use, so that a program only loads the
client that it uses.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from everbell.client.aio.client import AsyncClient
    from everbell.client.base import Action, OtherAction, Output, Page
    from everbell.client.errors import (
        AnswerLost,
        AnswerUnreadable,
        ApiError,
        BadRequest,
        ClientError,
        Conflict,
        FieldError,
        Forbidden,
        Invalid,
        InvalidSchedule,
        NotFound,
        RateLimited,
        ServerFailed,
        TooLarge,
        Unauthenticated,
        Unreachable,
        VersionMismatch,
        WaitTimeout,
    )
    from everbell.client.records import (
        FINAL_STATES,
        Agent,
        Alert,
        Attempt,
        AuditEntry,
        Backfill,
        BatchResult,
        Changed,
        Cluster,
        CommandAction,
        Credential,
        Crontab,
        Diagnosis,
        Dst,
        ExternalAction,
        Health,
        Hold,
        HoldEffect,
        HttpAction,
        Job,
        JobCounts,
        JobIn,
        JobPatch,
        LedgerRow,
        Limit,
        Lines,
        LongRun,
        Misfire,
        Node,
        NotifyAction,
        OnFailure,
        Outlook,
        Plan,
        Preview,
        Project,
        PythonAction,
        QueueAction,
        Retry,
        Run,
        RunInput,
        ScriptAction,
        Secret,
        Setting,
        Simulation,
        Skipped,
        Slot,
        Stall,
        Status,
        Then,
        Totals,
        Verification,
        Version,
        Why,
    )
    from everbell.client.sync.client import Client
    from everbell.client.wire import End

_MODULES = ("errors", "base", "wire", "records")
"""Where the names of ``__all__`` are, the quickest to load first."""

__all__ = [
    "FINAL_STATES",
    "Action",
    "Agent",
    "Alert",
    "AnswerLost",
    "AnswerUnreadable",
    "ApiError",
    "AsyncClient",
    "Attempt",
    "AuditEntry",
    "Backfill",
    "BadRequest",
    "BatchResult",
    "Changed",
    "Client",
    "ClientError",
    "Cluster",
    "CommandAction",
    "Conflict",
    "Credential",
    "Crontab",
    "Diagnosis",
    "Dst",
    "End",
    "ExternalAction",
    "FieldError",
    "Forbidden",
    "Health",
    "Hold",
    "HoldEffect",
    "HttpAction",
    "Invalid",
    "InvalidSchedule",
    "Job",
    "JobCounts",
    "JobIn",
    "JobPatch",
    "LedgerRow",
    "Limit",
    "Lines",
    "LongRun",
    "Misfire",
    "Node",
    "NotFound",
    "NotifyAction",
    "OnFailure",
    "OtherAction",
    "Outlook",
    "Output",
    "Page",
    "Plan",
    "Preview",
    "Project",
    "PythonAction",
    "QueueAction",
    "RateLimited",
    "Retry",
    "Run",
    "RunInput",
    "ScriptAction",
    "Secret",
    "ServerFailed",
    "Setting",
    "Simulation",
    "Skipped",
    "Slot",
    "Stall",
    "Status",
    "Then",
    "TooLarge",
    "Totals",
    "Unauthenticated",
    "Unreachable",
    "Verification",
    "Version",
    "VersionMismatch",
    "WaitTimeout",
    "Why",
]


def __getattr__(name: str) -> Any:
    """Load a public name from the module that has it."""
    if name not in __all__:
        raise AttributeError(f"module 'everbell.client' has no attribute {name!r}")
    from importlib import import_module

    clients = {"Client": "sync.client", "AsyncClient": "aio.client"}
    names = (clients[name],) if name in clients else _MODULES
    modules = (import_module(f"everbell.client.{one}") for one in names)
    return next(vars(module)[name] for module in modules if name in vars(module))
