"""The user's side of the virtual machines: the command line, and the stacks that it deploys."""

import json
import shlex
import shutil
import sys
from pathlib import Path
from typing import Any

import meshswarm
from tools.rig import answerer, traffic
from tools.rig.debian import call
from tools.rig.vm.machines import FOLDER

ROOT = Path(__file__).resolve().parents[3]
OTHER_BUILD = FOLDER / "other-build"
OTHER_VERSION = f"{meshswarm.__version__}+rig"
PORT = 8080


def command(line: str, tree: Path = ROOT) -> str:
    """Run `meshswarm LINE` from a source tree, with a home of its own, and return its output."""
    home = FOLDER / "home"
    home.mkdir(exist_ok=True)
    variables = (f"HOME={home}", f"PYTHONPATH={tree}", "PATH=/usr/bin:/bin", "LANG=C.UTF-8")
    program = ("env", "-i", "--chdir", home, *variables, sys.executable, "-m", "meshswarm")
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
    return traffic.service(
        command=["/usr/bin/python3", "-IS", "/answerer"],
        configs=["answerer"],
        volumes=[f"{folder}:{folder}:ro" for folder in ("/usr", "/lib", "/lib64")],
        **more,
    )
