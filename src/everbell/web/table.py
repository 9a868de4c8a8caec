"""The routes of all modules. Fixed paths come before those with an ``{id}``."""

from importlib import import_module

from everbell.web.shared.visit import Route

_MODULES = (
    "everbell.web.ledger.account",
    "everbell.web.alerts.alerts",
    "everbell.web.audit",
    "everbell.web.rights.credentials",
    "everbell.web.importing",
    "everbell.web.display",
    "everbell.web.work.undone_work",
    "everbell.web.history",
    "everbell.web.holds",
    "everbell.web.jobs.job",
    "everbell.web.jobs.job_actions",
    "everbell.web.work.backfill",
    "everbell.web.jobs.skipping",
    "everbell.web.jobs.deleted",
    "everbell.web.jobs.job_form",
    "everbell.web.work.job_retry",
    "everbell.web.jobs.jobs",
    "everbell.web.projects.hosts",
    "everbell.web.projects.limits",
    "everbell.web.schedule",
    "everbell.web.cluster",
    "everbell.web.rights.oidc",
    "everbell.web.health.overview",
    "everbell.web.rights.passwords",
    "everbell.web.rights.people",
    "everbell.web.projects.projects",
    "everbell.web.ledger.report",
    "everbell.web.runs.run",
    "everbell.web.runs.runs",
    "everbell.web.secrets",
    "everbell.web.selected",
    "everbell.web.server",
    "everbell.web.rights.sign_in",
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
