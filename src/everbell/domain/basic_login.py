"""Builds the header value for HTTP's Basic authentication. Pure."""

from base64 import b64encode


def basic_login(user: str, password: str) -> str:
    """Return ``Basic ...`` in UTF-8. A server takes the first colon for the end of the name."""
    # aiohttp's `BasicAuth` is deprecated, and its successor is missing in versions that we support.
    return "Basic " + b64encode(f"{user}:{password}".encode()).decode()
