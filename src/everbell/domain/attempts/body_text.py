"""Turns the body of a request or a response into UTF-8, as its headers declare. Pure."""

import codecs
import re
import zlib
from encodings.aliases import aliases

_CHARSET = re.compile(r";\s*charset\s*=\s*\"?([\w.:-]{1,40})", re.ASCII | re.IGNORECASE)
_UNCHANGED = {"utf_8", "ascii"}
_CODECS = {name: name for name in (*aliases.values(), "koi8_u", "cp874")} | aliases
"""Known names only: the registry of codecs remembers each name that is requested."""
_PACKED = frozenset({"gzip", "x-gzip", "deflate"})
_GZIP_OR_ZLIB = zlib.MAX_WBITS | 32


class BodyText:
    """Unpacks gzip and deflate, and decodes the declared charset. Other bodies stay as they are.

    At most ``limit`` bytes are unpacked. The text of a larger or a damaged body ends with a note.
    """

    def __init__(self, content_type: str, content_encoding: str, limit: int) -> None:
        is_packed = content_encoding.strip().lower() in _PACKED
        self._unpacker = zlib.decompressobj(_GZIP_OR_ZLIB) if is_packed else None
        self._limit = limit
        self._left = limit
        self._problem = ""
        self._codec = _codec_of(content_type)
        self._decoder: codecs.IncrementalDecoder | None = None
        if self._codec:
            self._decoder = codecs.getincrementaldecoder(self._codec)("replace")

    def feed(self, data: bytes) -> bytes:
        """Return the text for the next part of the body."""
        return self._decode(self._unpack(data), final=False)

    def finish(self) -> bytes:
        """Return the rest of the text."""
        note = f"\n... {self._problem} ...\n" if self._problem else ""
        return self._decode(b"", final=True) + note.encode()

    def _unpack(self, data: bytes) -> bytes:
        if self._unpacker is None:
            return data
        parts = []
        while data and not self._problem:
            if self._unpacker.eof:  # gzip allows several streams in a row
                self._unpacker = zlib.decompressobj(_GZIP_OR_ZLIB)
                self._left = max(self._left - 1024, 0)  # so that empty ones count too
            try:
                part = self._unpacker.decompress(data, self._left + 1)
            except zlib.error:
                self._problem = "the rest of the compressed body is damaged"
                break
            if len(part) > self._left or not self._left:
                self._problem = f"only the first {self._limit} bytes were unpacked"
            parts.append(part[: self._left])
            self._left -= len(parts[-1])
            data = self._unpacker.unused_data
        return b"".join(parts)

    def _decode(self, data: bytes, *, final: bool) -> bytes:
        if not self._decoder:
            return data
        try:
            return self._decoder.decode(data, final).encode(errors="replace")
        except UnicodeError:
            if self._codec not in {"utf_16", "utf_32"}:
                return data
            # There is no byte order mark. Windows, the usual sender, is little-endian.
            held, _ = self._decoder.getstate()
            self._codec = f"{self._codec}_le"
            self._decoder = codecs.getincrementaldecoder(self._codec)("replace")
            return self._decode(held + data, final=final)


def _codec_of(content_type: str) -> str:
    """Return the codec of a declared charset; empty if it is unknown or needs no decoding."""
    charset = _CHARSET.search(content_type)
    name = re.sub(r"[:-]", "_", charset[1].lower()) if charset else ""
    codec = _CODECS.get(name, "")
    if not codec or codec in _UNCHANGED:
        return ""
    try:
        b"a".decode(codec, "replace")
    except LookupError:  # not a text encoding, or not one of this system
        return ""
    return codec
