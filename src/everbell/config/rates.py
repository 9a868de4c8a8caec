"""Checks the keys of ``callbacks.rates``, and writes each as scheme, host and port."""

from everbell.config.fields import Collector
from everbell.config.passwords import without_password
from everbell.domain.errors import ValidationError
lazy from everbell.domain.jobs.action_rules import read_url
lazy from everbell.domain.runs.destinations import destination_name

_SETTING = "callbacks.rates"
_HINT = 'write a scheme, a host and an optional port, such as "https://api.example.com" = 2'


def normalize_rates(into: Collector) -> None:
    """Replace each key with the name of its destination, or add a problem."""
    if _SETTING not in into.values:
        return
    where = f"{into.origins[_SETTING]}: `{_SETTING}`"
    rates: dict[str, float] = {}
    for key, rate in into.values[_SETTING].items():
        try:
            name = _destination_of(key)
        except ValidationError as error:
            shown = without_password(key)
            message = f"{where}: `{shown:.80}` is not a destination: it {error.message}"
            into.problem(_SETTING, message, _HINT)
            continue
        if name in rates:
            into.problem(_SETTING, f"{where} contains `{name}` twice", "remove one of them")
        rates[name] = rate
    into.values[_SETTING] = rates


def _destination_of(key: str) -> str:
    """Return the name of the destination in a key. Raises ValidationError."""
    if "*" in key:
        raise ValidationError("has a wildcard")
    url = read_url(key)
    if url.path != "/" or url.query_string or url.fragment:
        raise ValidationError("has a path, a query or a fragment")
    return destination_name(key)
