"""Creates certificates for servers and nodes under test."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

_SIGNS_CERTIFICATES = x509.KeyUsage(
    digital_signature=True,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=True,
    crl_sign=True,
    encipher_only=False,
    decipher_only=False,
)


def make_certificates(
    directory: Path,
    *,
    user: str = "node",
    hosts: Sequence[str] = ("localhost",),
    has_key_usage: bool = False,
) -> None:
    """Write ``ca``, ``other`` (an authority that is not trusted), ``server`` and ``node``.

    Each is a ``.pem`` next to its ``.key``. ``user``: the name in the node's certificate, which
    some servers use as the login. ``hosts``: the names in the server's certificate.

    Like one from a plain `openssl req -x509`, the authority has no key usage. Python's default
    context refuses that, so a test fails if a client doesn't use ``everbell.tls``. Clients of
    Everbell 2.0 need ``has_key_usage``.
    """
    authority = _Subject("ca")
    authority.write_as_authority(directory / "ca", has_key_usage=has_key_usage)
    _Subject("other").write_as_authority(directory / "other")
    _Subject("localhost").write_for_host(directory / "server", hosts, authority)
    _Subject(user).write_for_host(directory / "node", ["node"], authority)


class _Subject:
    """A name and its new key."""

    def __init__(self, name: str) -> None:
        self.name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
        self.key = ec.generate_private_key(ec.SECP256R1())  # RSA takes a hundred times as long

    def write_as_authority(self, stem: Path, *, has_key_usage: bool = False) -> None:
        builder = x509.CertificateBuilder()
        builder = builder.add_extension(x509.BasicConstraints(True, None), critical=True)
        if has_key_usage:
            builder = builder.add_extension(_SIGNS_CERTIFICATES, critical=True)
        self._write(stem, builder, issuer=self)

    def write_for_host(self, stem: Path, hosts: Sequence[str], issuer: _Subject) -> None:
        names = x509.SubjectAlternativeName([x509.DNSName(host) for host in hosts])
        self._write(stem, x509.CertificateBuilder().add_extension(names, critical=False), issuer)

    def _write(self, stem: Path, builder: x509.CertificateBuilder, issuer: _Subject) -> None:
        now = datetime.now(UTC)
        key_id = x509.SubjectKeyIdentifier.from_public_key(self.key.public_key())
        issuer_key_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.key.public_key())
        certificate = (
            builder.subject_name(self.name)
            .issuer_name(issuer.name)
            .public_key(self.key.public_key())
            .serial_number(x509.random_serial_number())
            # OpenSSL reads a coarser clock, which can still be in the previous second.
            .not_valid_before(now - timedelta(seconds=1))
            .not_valid_after(now + timedelta(days=2))
            .add_extension(key_id, critical=False)
            .add_extension(issuer_key_id, critical=False)
            .sign(issuer.key, SHA256())
        )
        stem.with_suffix(".pem").write_bytes(certificate.public_bytes(Encoding.PEM))
        key = self.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        stem.with_suffix(".key").touch(0o600)
        stem.with_suffix(".key").write_bytes(key)
