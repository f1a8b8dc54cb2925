"""Load rules through libnftables. That takes 1 ms for a change, and the command `nft` takes 16.

The library is not safe for threads, so all objects take turns.
"""

import ctypes
import socket
import threading
from functools import cache

_NETLINK_NETFILTER = 12
_TURN = threading.Lock()


@cache
def _library() -> ctypes.CDLL:
    library = ctypes.CDLL("libnftables.so.1")
    library.nft_ctx_new.restype = ctypes.c_void_p
    library.nft_ctx_get_output_buffer.restype = ctypes.c_void_p
    library.nft_ctx_get_error_buffer.restype = ctypes.c_void_p
    return library


class Nftables:
    """The rules of the network namespace in which this object is created.

    :raises OSError: if the host lacks the library, or the kernel lacks nftables.
    """

    def __init__(self) -> None:
        # The library would end the whole process if it could not open such a socket.
        socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER).close()
        with _TURN:
            self._context = ctypes.c_void_p(_library().nft_ctx_new(0))
        _library().nft_ctx_buffer_output(self._context)
        _library().nft_ctx_buffer_error(self._context)

    def run(self, commands: str) -> str:
        """Carry out commands as one transaction, and return their output. Raises `OSError`."""
        with _TURN:
            has_failed = _library().nft_run_cmd_from_buffer(self._context, commands.encode())
        output = _taken(_library().nft_ctx_get_output_buffer(self._context))
        errors = _taken(_library().nft_ctx_get_error_buffer(self._context))
        if has_failed:
            raise OSError(f"nftables says: {' '.join(errors.split()):.200}")
        return output

    def close(self) -> None:
        """Let go of the namespace. The rules stay."""
        with _TURN:
            _library().nft_ctx_free(self._context)


def _taken(buffer: int) -> str:
    """Return a buffer's text, and empty the buffer. Otherwise a command without output would seem
    to have that of the command before."""
    text = ctypes.string_at(buffer)
    if text:
        ctypes.memset(buffer, 0, 1)
    return text.decode(errors="replace")
