"""The routes of all modules. Fixed paths come before those with an ``{id}``."""

from __future__ import annotations

from importlib import import_module

from everbell.web.visit import Route

_MODULES = (
    "everbell.web.account",
    "everbell.web.alerts",
    "everbell.web.audit",
    "everbell.web.credentials",
    "everbell.web.crontab",
    "everbell.web.display",
    "everbell.web.failed_work",
    "everbell.web.history",
    "everbell.web.holds",
    "everbell.web.job",
    "everbell.web.job_actions",
    "everbell.web.job_form",
    "everbell.web.job_retry",
    "everbell.web.jobs",
    "everbell.web.limits",
    "everbell.web.next_runs",
    "everbell.web.nodes",
    "everbell.web.oidc",
    "everbell.web.overview",
    "everbell.web.passwords",
    "everbell.web.people",
    "everbell.web.projects",
    "everbell.web.report",
    "everbell.web.run",
    "everbell.web.runs",
    "everbell.web.secrets",
    "everbell.web.selected",
    "everbell.web.settings",
    "everbell.web.sign_in",
)
ROUTES: list[Route] = sorted(
    (
        member
        for name in _MODULES
        for member in vars(import_module(name)).values()
        if isinstance(member, Route)
    ),
    key=lambda route: "{" in route.path,
)
