"""Says whether a node on this machine can mail the machine's users, as cron does."""

from everbell.config.schema import Settings
from everbell.executors.notify.mail import has_sendmail
from everbell.usecases.alerts.coverage import mails_through_this_machine


def can_mail_local_users(settings: Settings) -> bool:
    """Return whether a node with these settings gives its mail to this machine's mail system."""
    can_mail = bool(settings.notifications.smtp.host) or has_sendmail()
    return can_mail and mails_through_this_machine(settings)
