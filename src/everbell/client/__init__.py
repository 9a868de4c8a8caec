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
        Attempt,
        AuditEntry,
        Backfill,
        Cluster,
        CommandAction,
        Credential,
        Dst,
        ExternalAction,
        Health,
        Hold,
        HttpAction,
        Job,
        JobIn,
        JobPatch,
        Limit,
        LongRun,
        Misfire,
        Node,
        NotifyAction,
        OnFailure,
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
        Simulation,
        Skipped,
        Slot,
        Stall,
        Then,
        Verification,
        Why,
    )
    from everbell.client.sync.client import Client
    from everbell.client.wire import End

_MODULES = ("errors", "base", "wire", "records")
"""Where the names of ``__all__`` are, the quickest to load first."""

__all__ = [
    "FINAL_STATES",
    "Action",
    "AnswerLost",
    "AnswerUnreadable",
    "ApiError",
    "AsyncClient",
    "Attempt",
    "AuditEntry",
    "Backfill",
    "BadRequest",
    "Client",
    "ClientError",
    "Cluster",
    "CommandAction",
    "Conflict",
    "Credential",
    "Dst",
    "End",
    "ExternalAction",
    "FieldError",
    "Forbidden",
    "Health",
    "Hold",
    "HttpAction",
    "Invalid",
    "InvalidSchedule",
    "Job",
    "JobIn",
    "JobPatch",
    "Limit",
    "LongRun",
    "Misfire",
    "Node",
    "NotFound",
    "NotifyAction",
    "OnFailure",
    "OtherAction",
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
    "Simulation",
    "Skipped",
    "Slot",
    "Stall",
    "Then",
    "TooLarge",
    "Unauthenticated",
    "Unreachable",
    "Verification",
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
