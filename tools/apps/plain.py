"""Measure how long each app needs to start under plain Docker Compose, on one server."""

import subprocess
import sysconfig
import time
from collections.abc import Sequence
from pathlib import Path

from tools.apps.bench import COMMAND_S, Bench, side_by_side
from tools.apps.browser import Browser
from tools.apps.catalog import ADDED_FILE, App
from tools.apps.clients import Client
from tools.apps.ledger import since_last_failure
from tools.apps.measures import OWN_START, Measure
from tools.apps.visitors import Visitors, holds_within
from tools.rig.debian import CannotRun

COMPOSE = Path(sysconfig.get_path("scripts"), "docker-compose")
SERVER = "a"
"""It has Debian 12, on which all the vendors' files work."""


def measure(bench: Bench, apps: Sequence[App]) -> list[Measure]:
    """Return the first start of each app, and its start after a crash. Leave the server empty.

    The images are pulled or built beforehand. All apps start at once, as after a power cut.
    """
    bench.say("start the apps under Compose")
    for app in apps:
        bench.write_project(app, _folder(bench, app), app.version)
        if app.plain_override:
            (_folder(bench, app) / ADDED_FILE).write_text(app.plain_override)
    side_by_side(apps, lambda app: _compose(bench, app, "pull", "--quiet", "--ignore-buildable"))
    for app in (app for app in apps if app.is_built):
        _compose(bench, app, "build", "web")  # its other services have the same image
    visitors = {app: Visitors(_client(bench, app), bench.mailbox) for app in apps}
    first = side_by_side(apps, lambda app: _first_start(bench, app, visitors[app]))
    for words in (("kill",), ("rm", "--force")):
        side_by_side(apps, lambda app: _compose(bench, app, *words))  # noqa: B023 - it is used now
    again = side_by_side(apps, lambda app: _restart(bench, app, visitors[app]))
    side_by_side(apps, lambda app: _compose(bench, app, "down", "--volumes", "--timeout", "0"))
    # No host of the cluster may begin with the advantage of having the images.
    bench.site[SERVER].run("docker image prune --all --force")
    return [*first.values(), *again.values()]


def _client(bench: Bench, app: App) -> Client:
    address = bench.site[SERVER].address
    return app.client(Browser(f"http://{address}:{app.port}", address))


def _first_start(bench: Bench, app: App, visitors: Visitors) -> Measure:
    began_s = time.monotonic()
    _compose(bench, app, "up", "--detach")
    if not holds_within(3 * bench.patience_s, visitors.client.answers):
        raise _failure(bench, app)
    measure = Measure(step="Compose: new", app=app.name, back_s=time.monotonic() - began_s)
    bench.install(visitors.client)
    _first_write_s(bench, app, visitors)
    return measure


def _restart(bench: Bench, app: App, visitors: Visitors) -> Measure:
    began_s = time.monotonic()
    _compose(bench, app, "up", "--detach")
    back_s = _first_write_s(bench, app, visitors) - began_s
    return Measure(step=OWN_START, app=app.name, back_s=back_s)


def _first_write_s(bench: Bench, app: App, visitors: Visitors) -> float:
    """Visit the app until it works, and return the time at which it began to."""
    visitors.start()
    try:
        if not holds_within(bench.patience_s, lambda: visitors.works(since_s=0)):
            bench.log(f"{app.name}: {visitors.visits[-10:]}")
            raise _failure(bench, app)
        return min(visit.ended_s for visit in since_last_failure(list(visitors.visits)))
    finally:
        visitors.finish()


def _failure(bench: Bench, app: App) -> CannotRun:
    logs = _compose(bench, app, "logs", "--tail", "30")
    return CannotRun(f"{app.name} does not work under plain Compose:\n{logs}")


def _folder(bench: Bench, app: App) -> Path:
    return bench.site.home / "plain" / app.name


def _compose(bench: Bench, app: App, *words: str) -> str:
    engine = f"unix://{bench.site[SERVER].path('/run/docker.sock')}"
    done = subprocess.run(
        [COMPOSE, *words],
        cwd=_folder(bench, app),
        env=bench.site.variables | {"DOCKER_HOST": engine, "DOCKER_BUILDKIT": "0"},  # no buildx
        input="",
        capture_output=True,
        text=True,
        timeout=COMMAND_S,
        check=False,
    )
    bench.log(f"{app.name}$ docker-compose {' '.join(words)}: exit code {done.returncode}")
    if done.returncode != 0:
        raise CannotRun(f"`docker-compose {' '.join(words)}` failed for {app.name}:\n{done.stderr}")
    return done.stdout
