"""Keeps a response out of a run's output until it is known whether the call is repeated.

Only the last response may be stored: ``expect`` searches the output, and chained jobs read it.
"""

from everbell.ports.executor import OutputSink


class HeldOutput:
    """An ``OutputSink`` that keeps a copy of the response, and passes it on unless it is held."""

    def __init__(self, sink: OutputSink) -> None:
        self._sink = sink
        self.pieces: list[bytes] = []
        """The status line and the stored part of the body, whose size ``Exchange`` limits."""
        self.is_held = False

    def write(self, stream: str, data: bytes) -> None:
        """Add output. The stream ``err`` has only Everbell's own notes, and is never held."""
        if stream == "out":
            self.pieces.append(data)
        if stream != "out" or not self.is_held:
            self._sink.write(stream, data)

    def hold(self) -> None:
        """Hold the response back. Call this before its first piece."""
        self.is_held = True

    def release(self) -> None:
        """Pass on what was held, and all that follows."""
        if self.is_held:
            self.is_held = False
            for piece in self.pieces:
                self._sink.write("out", piece)

    def drop(self) -> None:
        """Forget a complete response that was held."""
        self.pieces.clear()

    def body(self) -> bytes:
        """Return the response without its status line."""
        return b"".join(self.pieces).partition(b"\n")[2]
