"""A secret's file reads as people really save it, and a refusal leads to a value that works."""

import re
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


def test_a_binary_file_is_refused(tmp_path):
    file = tmp_path / "ca.cer"
    file.write_bytes(b"\x30\x82\x01\x2f\x30")

    with pytest.raises(UsageError, match="is not text"):
        _value(str(file))


def test_the_hint_for_a_password_in_a_url_gives_a_header_that_is_accepted(cli):
    assert cli("job", "create", "a", "--http", "https://admin:${secret.PW}@shop.example/") != 0
    encode, header = re.findall("`((?:printf|Authorization).*?)`", cli.err)

    subprocess.check_call(["sh", "-c", f"{encode} > login"])

    assert Path("login").read_text() == "VVNFUjpQQVNTV09SRA=="
    assert cli("secret", "set", "NAME", "--file", "login") == 0
    assert cli("job", "create", "a", "--http", "https://shop.example/", "--header", header) == 0
