"""The chat and on-call services to which the library apprise sends alerts. Pure.

A user of one project must not reach internal servers. So an address must never choose the host:
only add a service with a fixed host, or with a pattern that allows only the service's own domains.
For self-hosted push servers, see ``push``.
"""

from collections.abc import Callable
from typing import NamedTuple

from everbell.domain.alerts import chat_text

_TOKENS = r"[^\s?#]+"
"""Without a query, whose options could name another host."""


class ChatService(NamedTuple):
    """What Everbell knows about one service."""

    label: str
    library_class: str
    with_output: int
    """Output only fills a message up to this many characters, so that it doesn't flood the chat."""
    fits: Callable[[str, str], bool]
    """Returns whether the service takes a message with this title and text."""
    address: str = _TOKENS
    """The pattern of what follows ``SCHEME://``."""
    pasted: str = ""
    """The pattern of the webhook URL that users copy from the service. Group 1 is the address."""


CHAT_SERVICES = {
    "slack": ChatService(
        label="Slack",
        library_class="NotifySlack",
        with_output=3500,
        fits=chat_text.fits_slack,
        pasted=r"https://hooks\.slack\.com/services/(\w+/\w+/\w+)/?",
    ),
    "tgram": ChatService(
        label="Telegram",
        library_class="NotifyTelegram",
        with_output=3500,
        fits=chat_text.fits_telegram,
    ),
    "discord": ChatService(
        label="Discord",
        library_class="NotifyDiscord",
        with_output=1700,
        fits=chat_text.fits_discord,
        pasted=(
            r"https://(?:(?:ptb|canary)\.)?discord(?:app)?\.com"
            r"/api(?:/v\d+)?/webhooks/(\d+/[\w-]+)/?"
        ),
    ),
    "pagerduty": ChatService(
        label="PagerDuty",
        library_class="NotifyPagerDuty",
        with_output=1000,
        fits=chat_text.fits_pagerduty,
        address=rf"{_TOKENS}(?:\?region=(?:us|eu))?",
    ),
    "pover": ChatService(
        label="Pushover",
        library_class="NotifyPushover",
        with_output=1000,
        fits=chat_text.fits_pushover,
    ),
    "ntfy": ChatService(
        label="ntfy",
        library_class="NotifyNtfy",
        with_output=3500,
        fits=chat_text.fits_ntfy_sh,
        address=r"[A-Za-z0-9_-]+",  # a topic without a host
        pasted=r"https://ntfy\.sh/([\w-]+)/?",
    ),
    "workflows": ChatService(
        label="Microsoft Teams",
        library_class="NotifyWorkflows",
        with_output=950,
        fits=chat_text.fits_teams,
        address=r"[a-z0-9.-]+\.(?:logic\.azure\.com|api\.powerplatform\.com)(?::443)?/[^\s?#@]+",
    ),
}
"""By the scheme of their addresses, which is also the library's."""
