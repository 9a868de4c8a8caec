"""An agent speaks plain HTTP to its proxy, so a URL with another scheme must not pass unnoticed."""

import pytest

from everbell.domain.errors import ConfigError
from everbell.remote.agent_link import HttpLink


@pytest.fixture
def link_with(monkeypatch):
    """Return a function that creates a link with a proxy. A new link opens no connection."""

    def create(proxy, server="https://cron.example.com", no_proxy="none.example.com"):
        monkeypatch.setenv("https_proxy", proxy)
        monkeypatch.setenv("no_proxy", no_proxy)
        return HttpLink(server, "key", "secret", "test")

    return create


@pytest.mark.parametrize("scheme", ["https", "HTTPS", "socks5"])
def test_another_scheme_is_a_warning_and_with_a_password_an_error(link_with, caplog, scheme):
    link_with(f"{scheme}://proxy.example.com:3128")
    assert f"{scheme.lower()}://" in caplog.text
    with pytest.raises(ConfigError, match="password") as refused:
        link_with(f"{scheme}://ann:swordfish@proxy.example.com")
    assert "swordfish" not in refused.value.message + refused.value.hint + caplog.text


def test_a_plain_or_unused_proxy_is_accepted_in_silence(link_with, caplog):
    link_with("http://ann:swordfish@proxy.example.com")
    link_with("ann:swordfish@proxy.example.com:3128")
    link_with("https://ann:swordfish@proxy.example.com", no_proxy="cron.example.com")
    link_with("https://ann:swordfish@proxy.example.com", server="http://localhost:9091")
    assert caplog.text == ""


def test_an_invalid_port_is_refused_at_once(link_with):
    with pytest.raises(ConfigError, match="HTTPS_PROXY is not a valid URL"):
        link_with("http://ann:sword/fish@proxy.example.com")
