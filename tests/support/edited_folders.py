"""A cluster in memory whose node keeps the volume of a project's folder in a folder of the test."""

import shutil
import subprocess
from types import SimpleNamespace

from attrs import evolve

from meshswarm.actions.stacks.deploy import deploy
from meshswarm.actions.stacks.dry_run import plan
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.stacks.project import load_stack
from meshswarm.agent.disk_space import DiskSpace
from meshswarm.agent.settings import AgentSettings
from meshswarm.compose.convert.project_files import name_of
from meshswarm.errors import Unavailable
from meshswarm.features.project_folders import access, messages
from meshswarm.features.project_folders.agent.server import FolderServer
from meshswarm.model.resolve import Resolve
from meshswarm.model.volume import OnConflict
from meshswarm.store.topics.volumes import HoldVolumes
from tests.support.builders import node, view
from tests.support.fake_cluster import FakeClient

VOLUME = name_of("shop", "conf")


def write(top, files):
    """Create files, links (`-> TARGET`) and folders (`/`), and delete those that are None."""
    for name, text in files.items():
        path = top / name
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        path.unlink(missing_ok=True)
        if text is not None:
            path.parent.mkdir(parents=True, exist_ok=True)
            if text.startswith("-> "):
                path.symlink_to(text[3:])
            elif text == "/":
                path.mkdir()
            else:
                path.write_text(text)


def read(top):
    return {
        str(path.relative_to(top)): f"-> {path.readlink()}"
        if path.is_symlink()
        else path.read_text()
        for path in top.rglob("*")
        if path.is_symlink() or not path.is_dir()
    }


def git(folder, *words):
    identity = ("-c", "user.name=a", "-c", "user.email=a@example.org")
    subprocess.run(["git", *identity, *words], cwd=folder, check=True, capture_output=True)


class Cluster(FakeClient):
    """One node, and the project `shop`, whose service `web` mounts `./conf`."""

    def __init__(self, folder):
        super().__init__(view([node("a")]))
        self.project, self.volume, self.said = folder / "shop", folder / "volume/_data", []
        self.node_name, self.before_apply = "a", lambda: None
        space = DiskSpace(AgentSettings(), "id-a", folder, measure=lambda _: None)
        self.server = FolderServer(self, space, folder / "uploads")
        self.mounting(web="./conf:/conf")

    def mounting(self, **volumes):
        lines = (f"  {name}: {{image: x, volumes: [{text}]}}\n" for name, text in volumes.items())
        write(self.project, {"compose.yml": f"services:\n{''.join(lines)}"})

    async def labels(self, name):
        return {} if self.volume.exists() else None

    async def check_plain(self, name):
        assert VOLUME == name

    async def place_of(self, name):
        return self.volume

    async def reach(self, node_id):
        async def call(method, body, payloads=(), *, timeout_s):
            if method not in access.METHODS:
                raise Unavailable(f"the fake does not answer {method}")
            if method == messages.APPLY:
                self.before_apply()
            name = method.removeprefix("folder.").replace("return", "go_back")
            return await getattr(self.server, name)(SimpleNamespace(body=body, payloads=payloads))

        return SimpleNamespace(call=call)

    def edit(self, files):
        write(self.project / "conf", files)

    async def begin(self, files, **choices):
        """Deploy these files, and fill the volume as the first task does."""
        self.edit(files)
        await self.up(**choices)
        shutil.copytree(self.project / "conf", self.volume, symlinks=True)
        hold = {"service": "shop_web", "slot": "1", "node_id": "id-a", "names": (VOLUME,)}
        await self.propose(HoldVolumes(**hold, placed_at=self.view.index))

    async def up(self, choice="refuse", **choices):
        """Deploy, and return the services whose tasks are replaced."""
        self.said.clear()
        before = {service.id: service.revision for service in self.view.services.values()}
        chosen = Choices(resolve=Resolve.NEVER, on_conflict=OnConflict(choice), **choices)
        tell = lambda event: self.said.append(str(event))  # noqa: E731
        await deploy(self, load_stack(self.project), chosen, wait_s=None, tell=tell)
        services = self.view.services.values()
        return sorted(x.spec.name for x in services if x.revision != before.get(x.id))

    async def planned(self):
        made = await plan(self, load_stack(self.project), Choices(resolve=Resolve.NEVER))
        return [str(change) for service in made.changes.services for change in service.changes]

    async def start(self, spec=None):
        """Start a task of `web`, by default with its present spec."""
        spec, task = spec or self.task(), SimpleNamespace(service_name="shop_web")
        await self.server.follow(SimpleNamespace(spec=spec, task=task))

    def task(self):
        return self.view.find_service("shop_web").spec.task

    def change_node(self, **fields):
        changed = evolve(self.view.nodes["id-a"], **fields)
        self.view = evolve(self.view, nodes=self.view.nodes.set("id-a", changed))

    def has_said(self, text):
        return any(text in line for line in self.said)
