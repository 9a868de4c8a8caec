"""Mail about jobs to ``SCHEDULED_JOBS_EMAIL``, as the project sends it."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from email.message import EmailMessage

from django.conf import settings
from django.core.mail import EmailMultiAlternatives

from everbell.django import conf
from everbell.django.connections import fresh_connections
from everbell.domain.errors import UserError
from everbell.domain.job import OUTPUT_TAG, Definition, NotifyAction
from everbell.ports.executor import ProgramMail
from everbell.usecases.alerts.alerts import keep_alert
from everbell.usecases.context import Services

log = logging.getLogger(__name__)


async def keep_alerts(services: Services) -> None:
    """Keep one alert for failures, and one for the output of jobs that should mail it.

    People can change them like other alerts, such as their quiet hours.
    """
    names = conf.named()
    to = conf.mail_to()
    description = "Created from the setting SCHEDULED_JOBS_EMAIL."
    actions = {
        # Each restart of the runner can miss runs of frequent jobs.
        "scheduled-jobs-email": NotifyAction(to=to, on=("failure", "recovered", "parked", "long")),
        "scheduled-jobs-output": NotifyAction(to=to, on=("output",), tags=(OUTPUT_TAG,)),
    }
    for name, action in actions.items():
        definition = Definition(
            name=name,
            action=action,
            description=description,
            timezone=settings.TIME_ZONE or "UTC",
            run_on=names.label,
        )
        try:
            await keep_alert(services, definition, names.project)
        except UserError as error:
            log.warning("can't mail to SCHEDULED_JOBS_EMAIL: %s", error)


def send_mail(message: EmailMessage, sender: str, to: Sequence[str]) -> dict[str, str]:
    """Send a message; see ``ports.executor.SendMail``."""
    text = message.get_body(("plain",))
    html = message.get_body(("html",))
    headers = {name: message[name] for name in ("Message-ID", "Auto-Submitted")}
    mail = EmailMultiAlternatives(
        message["Subject"],
        text.get_content() if text is not None else "",
        f"Everbell <{sender}>",
        list(to),
        headers=headers,
    )
    if html is not None:
        mail.attach_alternative(html.get_content(), "text/html")
    try:
        with fresh_connections():  # some backends queue their mail in the project's database
            mail.send()
    except OSError:
        raise
    except Exception as error:  # backends have their own errors
        raise OSError(f"{type(error).__name__}: {error}") from error
    return {}


MAIL = ProgramMail(send_mail, "manage.py ")
