"""Send and receive tar archives through a pipe.

A thread packs or unpacks, and the event loop moves the bytes.
"""

import asyncio
import io
import tarfile
from pathlib import Path

from meshswarm.calls.remote_pipe import RemotePipe
from meshswarm.cli.terminal.messages import say
from meshswarm.errors import MeshswarmError
from meshswarm.formats.copied_files import extract

BUFFER_BYTES = tarfile.BLOCKSIZE * 128
"""The size that is packed or unpacked at a time: one piece of a pipe."""


class Reader(io.RawIOBase):
    """The output of a pipe as a file, for the thread that unpacks."""

    def __init__(self, pipe: RemotePipe, loop: asyncio.AbstractEventLoop) -> None:
        self._pipe = pipe
        self._loop = loop
        self._rest = b""
        self.said = bytearray()

    def readable(self) -> bool:
        """Return True."""
        return True

    def read(self, size: int = -1) -> bytes:
        """Return `size` bytes, or fewer at the end."""
        found = bytearray()
        while size < 0 or len(found) < size:
            if not self._rest:
                if self._pipe.exit_code is not None:
                    break
                output = asyncio.run_coroutine_threadsafe(self._pipe.read(), self._loop).result()
                if output is None:
                    break
                if output.stream == "stderr":
                    self.said.extend(output.data)
                    continue
                self._rest = output.data
            wanted = len(self._rest) if size < 0 else size - len(found)
            found += self._rest[:wanted]
            self._rest = self._rest[wanted:]
        return bytes(found)


class Writer(io.RawIOBase):
    """The input of a pipe as a file, for the thread that packs."""

    def __init__(self, pipe: RemotePipe, loop: asyncio.AbstractEventLoop) -> None:
        self._pipe = pipe
        self._loop = loop

    def writable(self) -> bool:
        """Return True."""
        return True

    def write(self, data: object) -> int:
        """Write the data, and return when the other end has accepted it."""
        if self._pipe.exit_code is not None:
            raise BrokenPipeError
        piece = bytes(data)  # type: ignore[call-overload]
        asyncio.run_coroutine_threadsafe(self._pipe.write(piece), self._loop).result()
        return len(piece)

    def end(self) -> None:
        """Tell the other end that there is no more data."""
        asyncio.run_coroutine_threadsafe(self._pipe.end_input(), self._loop).result()


def unpack(reader: Reader, parent: Path, name: str) -> int:
    """Unpack an archive with one root, rename the root to `name`, and count the files."""
    count = 0
    try:
        with tarfile.open(fileobj=reader, mode="r|", bufsize=BUFFER_BYTES) as archive:
            for member in archive:
                _, slash, rest = member.name.partition("/")
                member.name = name + slash + rest
                if member.islnk():  # links to a file in the archive need the new root, too
                    member.linkname = f"{name}/{member.linkname.partition('/')[2]}"
                if extract(archive, member, parent):
                    count += not member.isdir()
                else:
                    say(f"warning: {member.name} is a device, and is left out")
    except tarfile.ReadError:
        if not reader.said:  # otherwise the text on stderr is a better explanation
            raise MeshswarmError("the node did not send a tar archive") from None
    except (tarfile.TarError, OSError) as error:
        raise MeshswarmError(f"cannot write to {parent}: {error}") from error
    return count


def pack(source: Path, name: str, writer: Writer) -> int:
    """Write the archive of `source`, with the root `name`, and return the number of files."""
    count = 0

    def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
        nonlocal count
        count += not member.isdir()
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
        return member

    try:
        with tarfile.open(fileobj=writer, mode="w|", bufsize=BUFFER_BYTES) as archive:
            archive.add(source, arcname=name, filter=anonymous)
        writer.end()
    except BrokenPipeError:  # the other end has sent the reason
        pass
    except OSError as error:
        raise MeshswarmError(f"cannot read {source}: {error}") from error
    return count
