"""The advice for a private authority satisfies the strict check of newer Pythons."""

import contextlib
import ssl
import subprocess

import pytest

from everbell.domain.certificates import strict_check_hint


def issue(name, options):
    key = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key"
    command = f"openssl req -x509 {key} -subj /CN={name} -out {name}.pem {options}"
    subprocess.run(command.split(), check=True, capture_output=True)


def handshake(authority_options):
    issue("ca", authority_options)
    issue("localhost", "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE")
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain("localhost.pem", "localhost.key")
    trusting = ssl.create_default_context(cafile="ca.pem")
    trusting.verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13
    to_client = ssl.MemoryBIO()
    to_server = ssl.MemoryBIO()
    client = trusting.wrap_bio(to_client, to_server, server_hostname="localhost")
    server = serving.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server, client):
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return client.getpeercert()


@pytest.mark.requires("openssl")
def test_the_advised_extension_makes_an_authority_trusted(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ssl.SSLCertVerificationError) as refusal:
        handshake("")

    extension = strict_check_hint(refusal.value).split("`")[1]

    assert handshake(f"-addext {extension}")
