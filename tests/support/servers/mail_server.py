"""A mail server for tests: ``python mail_server.py PORT DIRECTORY`` stores each message in a file.

While there is a file ``silent`` in the directory, it stores messages, but doesn't answer.
"""

import asyncio
import sys
from pathlib import Path

ANSWERS = {"DATA": "354 end with a dot", "QUIT": "221 bye"}


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, inbox: Path) -> None:
    """Answer one client."""
    writer.write(b"220 test\r\n")
    while line := (await reader.readline()).decode().strip():
        verb = line[:4].upper()
        writer.write(f"{ANSWERS.get(verb, '250 ok')}\r\n".encode())
        if verb == "DATA":
            message = (await reader.readuntil(b"\r\n.\r\n")).removesuffix(b".\r\n")
            partial = inbox / "partial"  # tests must not read half a message
            partial.write_bytes(message)
            partial.rename(inbox / f"{len(list(inbox.glob('*.eml'))):04}.eml")
            while (inbox / "silent").exists():
                await asyncio.sleep(0.05)
            writer.write(b"250 accepted\r\n")
        if verb == "QUIT":
            break
    writer.close()


async def main(port: int, inbox: Path) -> None:
    """Serve until the process is killed."""
    server = await asyncio.start_server(lambda r, w: serve(r, w, inbox), "127.0.0.1", port)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]), Path(sys.argv[2])))
