"""The routes of all modules. Fixed paths come before those with an ``{id}``."""

from __future__ import annotations

from everbell.web import (
    account,
    display,
    holds,
    job,
    job_actions,
    job_form,
    jobs,
    nodes,
    overview,
    run,
    runs,
    sign_in,
)
from everbell.web.visit import Route

_MODULES = (
    account,
    display,
    holds,
    job,
    job_actions,
    job_form,
    jobs,
    nodes,
    overview,
    run,
    runs,
    sign_in,
)
ROUTES: list[Route] = sorted(
    (one for module in _MODULES for one in vars(module).values() if isinstance(one, Route)),
    key=lambda route: "{" in route.path,
)
