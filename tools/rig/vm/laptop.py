"""The user's side of the virtual machines: the command line, and the stacks that it deploys."""

import json
import shlex
import shutil
import sys
from pathlib import Path
from typing import Any

import meshswarm
from tools.rig import answerer, traffic
from tools.rig.debian import ProgramFailed, call
from tools.rig.vm import slow_time
from tools.rig.vm.machines import FOLDER

ROOT = Path(__file__).resolve().parents[3]
OTHER_BUILD = FOLDER / "other-build"
OTHER_VERSION = f"{meshswarm.__version__}+rig"
PORT = 8080

UNAVAILABLE = 7
ATTEMPTS = 10
"""A command that ends with `UNAVAILABLE` is run again, as the manual advises."""


def command(line: str, tree: Path = ROOT) -> str:
    """Run `meshswarm LINE` from a source tree, with a home of its own, and return its output."""
    home = FOLDER / "home"
    home.mkdir(exist_ok=True)
    variables = (f"HOME={home}", f"PYTHONPATH={tree}", "PATH=/usr/bin:/bin", "LANG=C.UTF-8")
    no_engine = f"DOCKER_HOST=unix://{home}/none"  # or commands would ask this machine's engine
    program = (
        "env",
        "-i",
        "--chdir",
        home,
        *variables,
        no_engine,
        sys.executable,
        "-m",
        slow_time.__name__,
    )
    for _ in range(ATTEMPTS - 1):
        try:
            return call(*program, *shlex.split(line))
        except ProgramFailed as error:
            if error.code != UNAVAILABLE:
                raise
            print(f"rig:   no manager answered `{line}`; trying again", file=sys.stderr)
    return call(*program, *shlex.split(line))


def rows(line: str) -> list[Any]:
    """Return the rows that a listing command prints."""
    return list(json.loads(command(f"{line} -o json")))


def other_build() -> Path:
    """Return a copy of this source tree that has `OTHER_VERSION`."""
    for name in ("meshswarm", "config", "tools"):
        shutil.copytree(ROOT / name, OTHER_BUILD / name, dirs_exist_ok=True)
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, OTHER_BUILD)
    file = OTHER_BUILD / "meshswarm/__init__.py"
    file.write_text(file.read_text().replace(meshswarm.__version__, OTHER_VERSION))
    return OTHER_BUILD


def deploy(stack: str, services: dict[str, Any], **more: Any) -> None:
    """Deploy a stack, and wait for its services."""
    file = FOLDER / f"{stack}.yml"
    configs = {"answerer": {"file": answerer.__file__}}
    file.write_text(json.dumps({"name": stack, "services": services, "configs": configs, **more}))
    command(f"deploy {file} --timeout 15m")


def answering(**more: Any) -> Any:
    """Return the Compose service of an answerer that runs with the Python of its host."""
    service = traffic.service(
        command=["/usr/bin/python3", "-IS", "/answerer"],
        configs=["answerer"],
        volumes=[f"{folder}:{folder}:ro" for folder in ("/usr", "/lib", "/lib64")],
        **more,
    )
    service["x-meshswarm"]["probes"]["readiness"]["interval"] = "5s"  # emulation is slow
    return service
