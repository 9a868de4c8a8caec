"""Refuses a callback to an address that ``domain.address_policy`` doesn't allow."""

import ipaddress
import logging

from yarl import URL

from everbell.domain.address_policy import Address, AddressPolicy, Kind, kind_of
from everbell.domain.errors import RefusedError
from everbell.domain.jobs.action_rules import is_plain_v4

log = logging.getLogger(__name__)


class PrivateAddress(RefusedError):
    """The address is private or loopback, and the policy allows only public ones."""


def check_literal(target: URL, policy: AddressPolicy) -> None:
    """Check a host that is an address. Names are checked when they are resolved.

    Raises RefusedError.
    """
    host = target.raw_host or ""
    if ":" in host or is_plain_v4(host):
        refuse_unless_allowed(host, [ipaddress.ip_address(host)], policy)


def refuse_unless_allowed(host: str, answers: list[Address], policy: AddressPolicy) -> None:
    """Raise RefusedError unless every address of a host is allowed."""
    for address in answers:
        problem = policy.problem(address)
        if problem:
            # The log shows the address of an internal name, but the job's owner doesn't see it.
            log.info("callbacks to %s (%s) are refused: %s", host, address, problem)
            hint = "an operator can list the network under callbacks.allow"
            if kind_of(address) is Kind.NEVER:
                hint = "no setting allows it: use the target's own address"
            error = PrivateAddress if kind_of(address) is Kind.PRIVATE else RefusedError
            raise error(f"callbacks to {host} are refused: {problem}", hint=hint)
