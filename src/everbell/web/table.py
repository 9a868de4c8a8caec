"""The routes of all modules. Fixed paths come before those with an ``{id}``."""

from __future__ import annotations

from everbell.web import (
    account,
    alerts,
    audit,
    credentials,
    crontab,
    display,
    holds,
    job,
    job_actions,
    job_form,
    jobs,
    limits,
    nodes,
    oidc,
    overview,
    projects,
    run,
    runs,
    secrets,
    settings,
    sign_in,
)
from everbell.web.visit import Route

_MODULES = (
    account,
    alerts,
    audit,
    credentials,
    crontab,
    display,
    holds,
    job,
    job_actions,
    job_form,
    jobs,
    limits,
    nodes,
    oidc,
    overview,
    projects,
    run,
    runs,
    secrets,
    settings,
    sign_in,
)
ROUTES: list[Route] = sorted(
    (one for module in _MODULES for one in vars(module).values() if isinstance(one, Route)),
    key=lambda route: "{" in route.path,
)
