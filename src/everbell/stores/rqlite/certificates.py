"""Certificates with which the nodes of a cluster recognize each other.

Each node derives the same certificate authority from their shared secret, and signs its own
certificate. So there is nothing to copy, and a node with another secret is refused.
"""

import datetime as dt
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from everbell.config.secrets import write_private

NAME = "everbell"
"""The name that each node expects in the certificates of the others."""
# The secret limits the validity, not a date: a new secret revokes all certificates.
_FROM = dt.datetime(2020, 1, 1, tzinfo=dt.UTC)
_UNTIL = dt.datetime(2120, 1, 1, tzinfo=dt.UTC)
_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
"""The number of private keys of the curve P-256, plus one."""


def write_certificates(directory: Path, secret: bytes) -> None:
    """Write ``ca.pem``, and a new ``node.pem`` with ``node.key``. Raises OSError."""
    authority = ec.derive_private_key(int.from_bytes(secret) % (_ORDER - 1) + 1, ec.SECP256R1())
    own = ec.generate_private_key(ec.SECP256R1())
    issuer = _name(f"{NAME} cluster")
    ca = _signed(issuer, issuer, authority.public_key(), authority)
    node = _signed(_name(NAME), issuer, own.public_key(), authority)
    key = own.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
    files = {"ca.pem": _pem(ca), "node.pem": _pem(node), "node.key": key}
    for name, content in files.items():
        write_private(directory / name, content, replace=True)


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def _signed(
    subject: x509.Name,
    issuer: x509.Name,
    public: ec.EllipticCurvePublicKey,
    authority: ec.EllipticCurvePrivateKey,
) -> x509.Certificate:
    is_authority = subject == issuer
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public)
        .serial_number(x509.random_serial_number())
        .not_valid_before(_FROM)
        .not_valid_after(_UNTIL)
        .add_extension(x509.BasicConstraints(ca=is_authority, path_length=None), critical=True)
    )
    if not is_authority:
        names = x509.SubjectAlternativeName([x509.DNSName(NAME)])
        builder = builder.add_extension(names, critical=False)
    return builder.sign(authority, hashes.SHA256())
