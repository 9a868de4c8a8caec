"""Cookies are `Secure` if the browser uses HTTPS, even behind a proxy that isn't listed."""

import dataclasses

import pytest
from msgspec.structs import replace

from everbell.api.app import create_app
from everbell.config.schema import Server
from everbell.web.app import routes

HOST = "cron.example.com"
URL = f"https://{HOST}"


async def cookie_of_sign_in_page(site, headers):
    sent = []

    async def send(message):
        sent.append(message)

    scope = {
        "type": "http",
        "method": "GET",
        "scheme": "http",
        "path": "/ui/sign-in",
        "query_string": b"",
        "client": ("127.0.0.1", 1),
        "headers": [(name.encode(), value.encode()) for name, value in headers.items()],
    }
    await site(scope, None, send)
    return dict(sent[0]["headers"])[b"set-cookie"].decode()


@pytest.mark.parametrize(
    ("public_url", "headers", "is_secure"),
    [
        (URL, {}, True),
        (f"{URL}:443/cron", {"host": HOST.upper()}, True),
        (URL, {"host": f"{HOST}:443", "x-forwarded-proto": "https"}, True),
        (f"{URL}:8443", {"host": f"{HOST}:8443", "forwarded": "for=http;proto=https"}, True),
        (f"{URL}:8443", {"x-forwarded-proto": "https"}, True),
        (f"{URL}:8443", {}, False),
        (URL, {"host": f"{HOST}:9091"}, False),
        (URL, {"host": "localhost"}, False),
        (URL, {"x-forwarded-proto": "HTTP, https"}, False),
        (URL, {"forwarded": 'for=a; Proto="http", for=b'}, False),
        (f"http://{HOST}", {}, False),
        ("", {}, False),
    ],
)
async def test_the_flag_follows_the_public_url(world, public_url, headers, is_secure):
    settings = replace(world.services.settings, server=Server(public_url=public_url))
    services = dataclasses.replace(world.services, settings=settings)
    site = create_app(services, extra_routes=routes(services))

    cookie = await cookie_of_sign_in_page(site, {"host": HOST} | headers)

    assert ("; Secure" in cookie) == is_secure
