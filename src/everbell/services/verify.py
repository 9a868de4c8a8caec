"""Checks that every slot is accounted for: compares the stored runs with the schedules."""

from everbell.compat.earlier.output import DELETED
from everbell.usecases.ledger.verify import (
    BEFORE_MAX,
    FEW_FROM,
    FINDINGS_MAX,
    LATE_US,
    PAGE_ROWS,
    PAGE_SLOTS,
    REQUEST_JOBS,
    REQUEST_WORK,
    SETTLE_US,
    JobFinding,
    Verified,
    VerifyCursor,
    VerifyRequest,
    verify,
)

__all__ = [
    "BEFORE_MAX",
    "DELETED",
    "FEW_FROM",
    "FINDINGS_MAX",
    "LATE_US",
    "PAGE_ROWS",
    "PAGE_SLOTS",
    "REQUEST_JOBS",
    "REQUEST_WORK",
    "SETTLE_US",
    "JobFinding",
    "Verified",
    "VerifyCursor",
    "VerifyRequest",
    "verify",
]
