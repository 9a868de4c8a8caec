"""The certificate of the API: clear errors, and renewal without a restart."""

import logging
import shutil

import pytest

from everbell.config.schema import Server, ServerTls
from everbell.domain.errors import ConfigError
from everbell.serving.server import unencrypted
from everbell.serving.tls import Certificate
from support.servers.certificates import make_certificates


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    directory = tmp_path_factory.mktemp("certificates")
    make_certificates(directory)
    (directory / "empty.pem").touch()
    text = (directory / "server.key").read_text()
    (directory / "locked.key").write_text(text.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY"))
    (directory / "broken.pem").write_text("-----BEGIN CERTIFICATE-----\nMII=\n")
    return directory


@pytest.mark.parametrize(
    ("cert", "key", "expected"),
    [
        ("gone.pem", "server.key", "server.tls.cert: can't read .*gone.pem: No such file"),
        ("server.pem", "gone.key", "server.tls.key: can't read .*gone.key: No such file"),
        ("server.pem", ".", "server.tls.key: can't read .*: Is a directory"),
        ("empty.pem", "server.key", "server.tls.cert: .*empty.pem does not contain a certificate"),
        ("server.key", "server.pem", "server.tls.cert: .*server.key does not contain a certif"),
        ("server.pem", "server.pem", "server.tls.key: .*server.pem does not contain a private key"),
        ("server.pem", "node.key", "server.tls.key: .*node.key is not the key of the certificate"),
        ("server.pem", "locked.key", "server.tls.key: .*locked.key has a passphrase"),
        ("broken.pem", "server.key", "server.tls: .*broken.pem and .* can't be used"),
    ],
)
def test_files_that_can_not_be_used_are_named(made, cert, key, expected):
    with pytest.raises(ConfigError, match=expected) as caught:
        Certificate(made / cert, made / key)
    assert caught.value.hint


def test_a_renewed_certificate_is_used_once_both_files_fit(made, tmp_path, caplog):
    cert, key = tmp_path / "a.pem", tmp_path / "a.key"
    shutil.copy(made / "server.pem", cert)
    shutil.copy(made / "server.key", key)
    certificate = Certificate(cert, key)
    first = certificate.context()
    assert certificate.context() is first
    with caplog.at_level(logging.INFO, "everbell"):
        cert.unlink()
        assert certificate.context() is first
        shutil.copy(made / "node.pem", cert)
        assert certificate.context() is first
        assert certificate.context() is first
        shutil.copy(made / "node.key", key)
        assert certificate.context() is not first
    lines = [record.getMessage() for record in caplog.records]
    assert len(lines) == 3, lines
    assert "the API keeps its previous certificate: server.tls.cert: can't read" in lines[0]
    assert "is not the key of the certificate" in lines[1]
    assert "the API uses the new certificate" in lines[2]


@pytest.mark.parametrize(
    ("server", "warns"),
    [
        (Server(), False),
        (Server(host="localhost"), False),
        (Server(host="127.1.2.3"), False),
        (Server(host="0.0.0.0"), True),
        (Server(host="::"), True),
        (Server(host="192.0.2.1"), True),
        (Server(host="0.0.0.0", tls=ServerTls(cert="a", key="b")), False),
        (Server(host="0.0.0.0", trusted_proxies=("10.0.0.0/8",)), False),
    ],
)
def test_an_api_that_others_reach_without_tls_is_warned_about(server, warns):
    assert ("without TLS" in unencrypted(server)) == warns


def test_a_renewed_key_is_used_once_it_is_readable(made, tmp_path, monkeypatch):
    cert = shutil.copy(made / "server.pem", tmp_path / "a.pem")
    key = shutil.copy(made / "server.key", tmp_path / "a.key")
    certificate = Certificate(cert, key)
    first = certificate.context()
    shutil.copy(made / "node.pem", cert)
    shutil.copy(made / "node.key", key)
    key.chmod(0)

    def refuse(*_):
        raise ConfigError("permission denied")

    with monkeypatch.context() as patch:
        patch.setattr("everbell.serving.tls._read_pem", refuse)  # root can read every file
        assert certificate.context() is first
    key.chmod(0o600)
    assert certificate.context() is not first
