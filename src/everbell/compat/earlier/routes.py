"""The routes below /scheduler, and jobs as a form."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from everbell.domain import form_text
from everbell.domain.errors import ConflictError, FieldProblem, ValidationError

PATHS = {
    "/jobs": ("/scheduler/jobs",),
    "/jobs/{id}": ("/scheduler/jobs/{id}", "/scheduler/job/{id}"),
}
FORM = "application/x-www-form-urlencoded"
MAX_FIELDS = 100
_OWN = re.compile(r"(/api/v1|/v1)?/scheduler/jobs?(/|\Z)")


def is_own(path: str) -> bool:
    """Return whether a path is one of these routes. There, PUT changes only the given fields."""
    return _OWN.match(path) is not None


def form_fields(raw: bytes, headers: Mapping[str, str]) -> dict[str, Any] | None:
    """Return the fields of a job as a form; None if it isn't one. Raises ValidationError.

    Such a job has a ``frequency``. A form from a browser doesn't count: any web page can make it
    send one, with the login that it remembers.
    """
    if headers.get("content-type", "").partition(";")[0].strip().lower() != FORM:
        return None
    site = headers.get("sec-fetch-site", "cross-site" if "origin" in headers else "none")
    if site not in {"none", "same-origin"}:
        return None
    try:
        pairs = form_text.form_fields(raw, MAX_FIELDS, is_strict=True)
    except ValueError:
        return None
    fields: dict[str, Any] = {}
    for name, value in pairs:
        if name in fields:
            raise ValidationError.of(FieldProblem(f"/{name[:80]}", "is given twice"))
        fields[name] = value
    return fields if "frequency" in fields else None


def created_fields(job_id: int) -> dict[str, Any]:
    """Return the other fields of the response for a new job."""
    return {"info": f"Record has been successfully created with id {job_id}"}


def location(job_id: int) -> str:
    """Return the path of a job in these routes."""
    return f"/scheduler/jobs/{job_id}"


def name_taken(error: ConflictError) -> ValidationError:
    """Return a conflict of names with the status of these routes, 422."""
    problem = FieldProblem("/name", error.message, hint=error.hint, code="conflict")
    return ValidationError(error.message, hint=error.hint, problems=(problem,))
