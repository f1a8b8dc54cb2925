"""A mail server on the laptop. A mail that has reached it is safe from whatever hits a server."""

import re
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from attrs import field, frozen

from tools.apps.clients import PREFIX

_SUBJECT = re.compile(rf"Subject: .*({PREFIX}[\w-]+)")


@frozen
class Mailbox:
    """The address of the server, and the visits that the subjects of its mails have named."""

    host: str
    port: int
    names: set[str] = field(factory=set)


@contextmanager
def serving(host: str) -> Iterator[Mailbox]:
    """Accept every mail by SMTP (RFC 5321) on a free port of this address."""

    class Session(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            with suppress(ConnectionError):  # the sender has lost its power
                self.wfile.write(b"220 ready\r\n")
                for line in self.rfile:
                    if line.upper().startswith(b"DATA"):
                        self.wfile.write(b"354 go on\r\n")
                        self.receive()
                    self.wfile.write(b"221 bye\r\n" if line == b"QUIT\r\n" else b"250 ok\r\n")

        def receive(self) -> None:
            names: list[str] = []
            for line in self.rfile:
                if line == b".\r\n":
                    mailbox.names.update(names)
                    return
                names += _SUBJECT.findall(line.decode(errors="replace"))

    with socketserver.ThreadingTCPServer((host, 0), Session) as server:
        server.daemon_threads = True
        mailbox = Mailbox(host, server.server_address[1])
        threading.Thread(target=server.serve_forever, name="mailbox", daemon=True).start()
        try:
            yield mailbox
        finally:
            server.shutdown()
