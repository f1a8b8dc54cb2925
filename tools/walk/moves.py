"""The steps in which a project moves between Compose on a node and the cluster."""

from collections.abc import Sequence

from tools.walk import sights
from tools.walk.promises import REFUSALS
from tools.walk.shell import Shell
from tools.walk.sides import NOTHING, Container, Done, Side
from tools.walk.twin import Twin


def move_in(shell: Shell, twin: Twin, row: int) -> Done:
    """Let Compose run the project on a node and write to it, and then take the project over."""
    old = _without_port_conflict(twin.on_node())
    shell.script.append("docker compose up -d  # on the host c")
    for side in (old, twin.side):
        side.run("up", "-d").check_returncode()
        side.write(running := side.running(), row)
        side.write_notes(running, row)
    shell.ours.rows = old.rows
    return _take_over(shell, old)


def move_out(shell: Shell, twin: Twin) -> Done:
    """Return the project to Compose, which must find its images and files, and move it in again."""
    ours, roles = shell.ours, shell.ours.project.needs.keys() - {"admin", "migration"}
    before, earlier = ours.running(), ours.sights()
    if twin.is_apart or twin.unsent(roles) or roles != {container.role for container in before}:
        return NOTHING
    done = shell.type("down", "--to-compose", "--yes")
    if done.returncode:
        shell.faults += [] if done.returncode in REFUSALS else [f"failure: {done.stderr[-400:]}"]
        return done
    twin.is_apart, host = True, done.stderr.split()[-1]
    engines = [engine for engine in ours.engines if engine.host == host]
    old = _without_port_conflict(Side(ours.rig, engines, ours.folder, ours.project))
    shell.script.append(f"docker compose up -d --no-build  # on the host {host}")
    if (started := old.run("up", "-d", "--no-build", "--pull=never")).returncode:
        shell.faults.append(f"return: Compose cannot start the project: {started.stderr[-400:]}")
    elif (found := _state(old.running())) != _state(before):
        shell.faults.append(f"return: Compose has {found}, and not {_state(before)}")
    missing = (x for x in sights.mismatches(old.sights(), earlier) if x.aspect == "files")
    shell.faults += (f"return: {text}" for text in sights.summarized(missing))
    return _take_over(shell, old)


def _state(running: Sequence[Container]) -> set[tuple[str, str, str]]:
    return {(x.role, x.facts["version"], x.facts["rows"]) for x in running}


def _without_port_conflict(side: Side) -> Side:
    if side.project.replicas.get("web", 1) > 1:
        side.environment["PUBLISHED"] = ""  # replicas on one host cannot share a port
    return side


def _take_over(shell: Shell, old: Side) -> Done:
    done = shell.must("up", "-d", "--yes")
    if old.running():
        if not done.returncode:
            shell.faults.append("untrue success: the containers of Compose still run")
        old.run("down", "-t", "0")
    return done
