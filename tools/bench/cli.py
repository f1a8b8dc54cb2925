"""How long everyday commands take, beside the `docker` command against the same cluster.

    python3 tools/run.py bench cli [--runs 11] [--against COMMIT ...]

ps     `ps` beside `docker stack ps`, with three containers
logs   `logs --tail 10` beside `docker service logs --tail 10`
exec   `exec` of `true` beside `docker exec`
plan   `plan` beside `docker stack config`, which only reads the file: Docker has no plan
up     `up -d` of an unchanged file, beside `docker stack ps`: Docker's deploy would change it
nodes  `node ls` beside `docker node ls`
floor  Python imports all libraries that `ps` needs and does nothing, beside `docker stack ps`

Each line has the medians of one program's wall and processor time, their ratios to Docker's, and as
`import_ratio` the processor time divided by that of `python -c "import zmq, cbor2, typer"`.
The programs take turns, so that other load hits all alike. A first run caches the bytecode and is
not counted. `--against` adds the command line of other commits. This needs an engine and busybox.
"""

import argparse
import os
import resource
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median

from meshswarm.settings import HOST_SOCKET
from tests.support import docker_engine
from tools.bench.lab import PATIENCE_S, Lab, cluster, command, emit

ROOT = Path(__file__).resolve().parents[2]

COMPOSE = f"""
services:
  web:
    image: {docker_engine.IMAGE}
    command: [sh, -c, "for word in one two three; do echo $$word; done; exec sleep 3600"]
    stop_grace_period: 1s
    deploy: {{replicas: 3}}
"""

IMPORTS = [sys.executable, "-c", "import zmq, cbor2, typer"]

FLOOR = "import gc; gc.disable(); import asyncio, attrs, cattrs, cbor2, typer, zmq; gc.freeze()"

Program = tuple[Sequence[str], Path]
"""A command line and its working directory, from which Python takes the package."""


def timed_ms(program: Program) -> tuple[float, float]:
    """Run the program, and return its wall time and its processor time."""
    arguments, folder = program
    before, began = resource.getrusage(resource.RUSAGE_CHILDREN), time.perf_counter()
    subprocess.check_output(arguments, cwd=folder, input=b"")
    after, ended = resource.getrusage(resource.RUSAGE_CHILDREN), time.perf_counter()
    used = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return 1_000 * (ended - began), 1_000 * used


def compare(case: str, programs: Mapping[str, Program], runs: int) -> None:
    """Run the programs in turns, and print the figures of each."""
    programs = {**programs, "imports": (IMPORTS, ROOT)}
    rounds = [
        {name: timed_ms(program) for name, program in programs.items()} for _ in range(1 + runs)
    ][1:]
    wall = {name: median(times[name][0] for times in rounds) for name in programs}
    cpu = {name: median(times[name][1] for times in rounds) for name in programs}
    for name in programs:
        emit(
            "cli",
            case,
            program=name,
            wall_ms=round(wall[name]),
            cpu_ms=round(cpu[name]),
            wall_ratio=round(wall[name] / wall["docker"], 1),
            cpu_ratio=round(cpu[name] / cpu["docker"], 1),
            import_ratio=round(cpu[name] / cpu["imports"], 2),
            runs=runs,
        )


def unpacked(commit: str, folder: Path) -> Path:
    """Unpack the package of a commit, with its version of typer, into a new folder."""
    folder.mkdir(parents=True)
    pins = "tools/requirements.txt"
    archive = subprocess.check_output(["git", "archive", commit, "meshswarm", pins], cwd=ROOT)
    subprocess.run(["tar", "x"], input=archive, cwd=folder, check=True)
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target=."]
    subprocess.run([*install, f"--constraint={pins}", "typer"], cwd=folder, check=True)
    return folder


def measure(lab: Lab, trees: Mapping[str, Path], runs: int) -> None:
    """Deploy a stack, and measure each case with the package of each tree."""
    file, stack = lab.directory / "compose.yml", f"bench{os.getpid()}"
    file.write_text(COMPOSE)
    project = ["--name", stack, "--resolve-image", "never"]  # no registry has the image
    lab.run("deploy", str(file), *project)
    web = f"{stack}_web"
    docker = ["docker", "-H", f"unix://{next((lab.directory / 'n1').rglob(HOST_SOCKET.name))}"]
    find = [*docker, "ps", "--quiet", "--filter", f"name={web}.1"]
    container = subprocess.check_output(find, text=True, timeout=PATIENCE_S).strip()
    listing = ["stack", "ps", stack]
    for case, ours, theirs in (
        ("ps", ["ps"], listing),
        ("logs", ["logs", "--tail", "10", web], ["service", "logs", "--tail", "10", web]),
        ("exec", ["exec", f"{web}.1", "true"], ["exec", container, "true"]),
        ("plan", ["plan", str(file), *project], ["stack", "config", "-c", str(file)]),
        ("up", ["up", "-d", "-f", str(file), *project], listing),
        ("nodes", ["node", "ls"], ["node", "ls"]),
    ):
        line = command("--context", str(lab.context), *ours)
        programs = {name: (line, tree) for name, tree in trees.items()}
        compare(case, {"docker": (docker + theirs, ROOT), **programs}, runs)
    floor = [sys.executable, "-c", FLOOR]
    compare("floor", {"docker": (docker + listing, ROOT), "python": (floor, ROOT)}, runs)


def main() -> None:
    """Measure each case and print its figures."""
    parser = argparse.ArgumentParser(prog="bench cli", description=__doc__)
    parser.add_argument("--runs", type=int, default=11)
    parser.add_argument("--against", nargs="+", default=[], metavar="COMMIT")
    wanted = parser.parse_args()
    if shutil.which("docker") is None:
        parser.error("the `docker` command is not installed")
    docker_engine.require()
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    with cluster() as lab:
        trees = {
            revision: unpacked(revision, lab.directory / "trees" / revision)
            for revision in wanted.against
        }
        measure(lab, {"meshswarm": ROOT, **trees}, wanted.runs)


if __name__ == "__main__":
    main()
