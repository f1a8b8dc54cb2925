"""Clients of PostgreSQL that never give up a connection by themselves. Needs only Python.

`python outage_clients.py HOST` keeps one connection that asks all the time, and one that only
waits. Each prints a line with the monotonic clock when it is made, and when it breaks.
"""

import os
import socket
import struct
import sys
import threading
import time

LOGIN = struct.pack("!I", 3 << 16) + b"user\0postgres\0\0"
QUERY = b"select 1\0"
READY = b"Z\0\0\0\5I"


def await_ready(connection: socket.socket) -> None:
    received = b""
    while not received.endswith(READY):
        if not (piece := connection.recv(4_096)):
            raise ConnectionResetError
        received += piece


def stay_connected(host: str, kind: str) -> None:
    while True:
        is_open = False
        try:
            with socket.create_connection((host, 5432), timeout=1) as connection:
                connection.sendall(struct.pack("!I", 4 + len(LOGIN)) + LOGIN)
                await_ready(connection)
                connection.settimeout(None)
                is_open = True
                os.write(1, f"{kind} open {time.monotonic()}\n".encode())
                while True:
                    if kind == "asks":
                        connection.sendall(b"Q" + struct.pack("!I", 4 + len(QUERY)) + QUERY)
                    await_ready(connection)
                    time.sleep(0.25)
        except OSError:
            if is_open:
                os.write(1, f"{kind} broken {time.monotonic()}\n".encode())
            time.sleep(0.25)


if __name__ == "__main__":
    for name in ("asks", "waits"):
        threading.Thread(target=stay_connected, args=(sys.argv[1], name)).start()
