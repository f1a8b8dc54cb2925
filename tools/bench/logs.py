"""Measure the peak memory of client and nodes while they read a small and a large log.

    python3 tools/run.py bench logs [--megabytes 1 20 100]

Each log is written by plain processes on one node, in lines of 200 bytes.

read   one line a size: seconds, and the peak resident memory in MB of the client and of each node
"""

import argparse
import os
import re
import subprocess
import time
from pathlib import Path

from tools.bench.lab import PATIENCE_S, Lab, cluster, command, emit

REPLICAS = 6
LINE_BYTES = 200
WRITER = "n3"

COMPOSE = """\
services:
  web:
    x-meshswarm: {{runtime: process}}
    command: [sh, -c, "seq -f %0199.0f {lines}; echo end; exec sleep 1000"]
    deploy:
      replicas: {replicas}
      placement: {{constraints: ["node.hostname == {node}"]}}
"""


def peak_mb(pid: object) -> int:
    """Return the largest resident memory that a process has had."""
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) >> 10


def measure(lab: Lab, megabytes: int) -> None:
    """Write a log of that size, read all of it, and print the figures."""
    name, file = f"log{megabytes}", lab.directory / "compose.yml"
    lines = megabytes * 1_000_000 // LINE_BYTES // REPLICAS
    file.write_text(COMPOSE.format(lines=lines, replicas=REPLICAS, node=WRITER))
    lab.run("deploy", str(file), "--name", name)
    deadline = time.monotonic() + PATIENCE_S
    while lab.run("logs", name, "--tail", "1").count("| end") < REPLICAS:
        if time.monotonic() > deadline:
            raise TimeoutError("the log was not written")
    began = time.monotonic()
    arguments = command("--context", str(lab.context), "logs", name)
    with subprocess.Popen(arguments, stdout=subprocess.PIPE) as client:
        read = sum(1 for _ in client.stdout or ())
        usage = os.wait4(client.pid, 0)[2]
    emit(
        "logs",
        "read",
        log_mb=megabytes,
        missing_lines=(lines + 1) * REPLICAS - read,
        seconds=round(time.monotonic() - began, 1),
        client_mb=usage.ru_maxrss >> 10,
        nodes_mb={row["name"]: peak_mb(row["pid"]) for row in lab.nodes()},
        agent=WRITER,
    )


def main() -> None:
    """Measure each size, the smallest first."""
    parser = argparse.ArgumentParser(prog="bench logs", description=__doc__)
    parser.add_argument("--megabytes", type=int, nargs="+", default=[1, 20, 100])
    sizes = sorted(parser.parse_args().megabytes)
    with cluster() as lab:
        for megabytes in sizes:
            measure(lab, megabytes)


if __name__ == "__main__":
    main()
