"""A secret's file reads as people really save it, and a refusal leads to a value that works."""

import re
import ssl
import subprocess
from pathlib import Path

import pytest

from everbell.cli.secrets import _value
from everbell.domain.errors import UsageError


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_a_byte_order_mark_is_no_part_of_the_value(tmp_path, encoding):
    file = tmp_path / "token.txt"
    file.write_bytes("\ufefftökén\r\n".encode(encoding))

    assert _value(str(file)) == "tökén"


@pytest.mark.system
def test_the_hint_for_a_binary_certificate_gives_its_pem(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    create = "openssl req -x509 -newkey ed25519 -nodes -keyout key -subj /CN=ca -outform DER"
    certificate = subprocess.check_output(create.split())
    Path("our ca.cer").write_bytes(certificate)
    with pytest.raises(UsageError) as refusal:
        _value("our ca.cer")

    advice = re.search("`(.*)`", refusal.value.hint)[1]
    pem = subprocess.check_output(["sh", "-c", advice], text=True)

    assert ssl.PEM_cert_to_DER_cert(pem) == certificate


def test_the_hint_for_a_password_in_a_url_gives_a_header_that_is_accepted(cli):
    assert cli("job", "create", "a", "--http", "https://admin:${secret.PW}@shop.example/") != 0
    encode, header = re.findall("`((?:printf|Authorization).*?)`", cli.err)

    subprocess.check_call(["sh", "-c", f"{encode} > login"])

    assert Path("login").read_text() == "VVNFUjpQQVNTV09SRA=="
    assert cli("secret", "set", "NAME", "--file", "login") == 0
    assert cli("job", "create", "a", "--http", "https://shop.example/", "--header", header) == 0
