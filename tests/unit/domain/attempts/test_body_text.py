import gzip
import zlib

import pytest

from everbell.domain.attempts.body_text import BodyText

TEXT = "Échec: disque plein"


def read(body, charset="", encoding="", limit=10_000, step=1):
    text = BodyText(f"text/plain; Charset={charset}", encoding, limit)
    parts = [text.feed(body[at : at + step]) for at in range(0, len(body), step)]
    return (b"".join(parts) + text.finish()).decode()


@pytest.mark.parametrize("step", [1, 1000])
@pytest.mark.parametrize(
    ("charset", "codec"),
    [
        ("utf-16le", "utf-16le"),
        ("UTF-16", "utf-16"),
        ("utf-16", "utf-16le"),
        ('"ISO-8859-1"', "latin-1"),
        ("windows-1252", "cp1252"),
        *((name, "utf-8") for name in ("", "utf-8", "us-ascii", "unknown", "zlib", "idna")),
    ],
)
def test_declared_charsets(charset, codec, step):
    assert read(TEXT.encode(codec), charset, step=step) == TEXT


@pytest.mark.parametrize("step", [1, 1000])
def test_compressed_bodies(step):
    assert read(zlib.compress(b"a"), encoding="deflate", step=step) == "a"
    assert read(gzip.compress(b"a") * 2, encoding="GZIP", step=step) == "aa"
    assert read(gzip.compress(b"abc"), encoding="gzip", limit=3, step=step).startswith("abc")
    assert "only the first 3" in read(gzip.compress(b"abcd"), encoding="gzip", limit=3, step=step)
    assert "only the first" in read(gzip.compress(b"") * 100, encoding="gzip", step=step)
    assert "damaged" in read(b"plain", encoding="gzip", step=step)
