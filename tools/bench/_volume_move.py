"""Measure `volume move` by turns with a plain copy between the same two hosts of the rig.

    python3 -m tools.bench._volume_move [--size-mb 1000] [--rounds 3]

plain_s    tar into a TCP connection, tar out of it, then sync: no encryption and no checksum
copy_s     the move's phase `copying`, with its checks and its sync
command_s  the whole command: it stops and starts the service, and watches it for some seconds
"""

import argparse
import json
import os
import shutil
import socket
import subprocess
import time
from datetime import datetime
from pathlib import Path
from statistics import median

from tests.support.dev import Dev
from tests.support.docker_engine import IMAGE
from tools.rig.fleet import Fleet, fleet

STACK, VOLUME = "moved", "moved_data"
FILE_MB = 16
PATIENCE_S = 900.0

SERVICE = f"""
services:
  db:
    image: {IMAGE}
    command: ["sleep", "100000"]
    volumes: [data:/data]
    stop_signal: SIGKILL
volumes:
  data:
"""


def measure(hosts: Fleet, size_mb: int = 1_000, rounds: int = 3) -> dict[str, float]:
    """Return the median times, and the speed of the move's copy as a share of the plain one's."""
    cli = Dev(hosts.folder)
    cli.deploy(SERVICE, name=STACK)
    source = hosts.running(f"{STACK}_db")[0].host
    target = next(name for name in hosts.names if name != source)
    for at in range(0, size_mb, FILE_MB):
        content = os.urandom(min(FILE_MB, size_mb - at) * 10**6)
        (_folder(hosts, source) / str(at)).write_bytes(content)
    times: list[tuple[float, ...]] = []
    for _ in range(rounds):
        times.append((_plain_s(hosts, source, target), *_move_s(cli, target)))
        source, target = target, source
    cli.run("stack", "rm", STACK)
    plain_s, copy_s, command_s = (median(column) for column in zip(*times, strict=True))
    found = {"plain_s": plain_s, "copy_s": copy_s, "command_s": command_s}
    found |= {"size_mb": size_mb, "share_of_plain_speed": plain_s / copy_s}
    return {key: round(value, 2) for key, value in found.items()}


def _folder(hosts: Fleet, host: str) -> Path:
    return hosts.engines[host].folder / "data/volumes" / VOLUME / "_data"


def _plain_s(hosts: Fleet, source: str, target: str) -> float:
    copy = hosts.engines[target].folder / "plain-copy"
    copy.mkdir()
    with hosts.rig.entered(target):
        server = socket.create_server((hosts.rig.address(target), 0))
    with hosts.rig.entered(source):
        output = socket.create_connection(server.getsockname())
    os.sync()
    began = time.monotonic()
    with server, output, server.accept()[0] as arriving:
        with subprocess.Popen(
            ["tar", "-cf-", "."], cwd=_folder(hosts, source), stdout=output.fileno()
        ):
            subprocess.run(["tar", "-xf-"], cwd=copy, stdin=arriving.fileno(), check=True)
        subprocess.run(["sync", "-f", copy], check=True)
    took_s = time.monotonic() - began
    shutil.rmtree(copy)
    return took_s


def _move_s(cli: Dev, target: str) -> tuple[float, float]:
    os.sync()
    began = time.monotonic()
    cli.run("volume", "move", VOLUME, "--to", target, timeout_s=PATIENCE_S)
    took_s = time.monotonic() - began
    mark = f"copying for transfer {cli.rows('volume', 'moves')[-1]['id']}"
    log = cli.rows("cluster", "log", "--tail", "2000")
    instants = [datetime.fromisoformat(line["at"]) for line in log if mark in str(line)]
    return (instants[-1] - instants[0]).total_seconds(), took_s


def main() -> None:
    """Measure on three new hosts."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size-mb", type=int, default=1_000)
    parser.add_argument("--rounds", type=int, default=3)
    wanted = parser.parse_args()
    with fleet("a", "b", "c") as hosts:
        print(json.dumps(measure(hosts, wanted.size_mb, wanted.rounds)))


if __name__ == "__main__":
    main()
