"""A deploy takes large folders along. The nodes' blob caches are real; the mesh is left out."""

import asyncio
import io
import os
import socket
import tarfile
from contextlib import asynccontextmanager, nullcontext
from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.actions.stacks import folder_archive, folder_sending
from meshswarm.actions.stacks.contents import trial_commands
from meshswarm.actions.stacks.deploy import deploy
from meshswarm.actions.stacks.dry_run import dry_run
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.stacks.project import load_stack
from meshswarm.agent.disk_space import DiskSpace
from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.settings import AgentSettings
from meshswarm.api.docker.specs.changes import shown_spec, update
from meshswarm.compose.convert.project_files import name_of
from meshswarm.errors import Conflict, Denied
from meshswarm.features.images.agent.service import ImageService
from meshswarm.features.images.leader import duties_of, location_of
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.file import FileForm
from meshswarm.model.image import PUT, Manifest
from meshswarm.model.resolve import Resolve
from meshswarm.model.volume import UNSENT, MountKind
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import PutStack, RemoveStack
from meshswarm.store.topics.images import PutImage, RemoveImage
from meshswarm.store.topics.volumes import HoldVolumes
from tests.support.builders import node, view
from tests.support.fake_cluster import FakeClient

LARGE = os.urandom(3 << 20)
NEVER = Choices(resolve=Resolve.NEVER)
DATA = name_of("shop", "data")


class Cluster(FakeClient):
    """Three nodes, and the project `shop`."""

    def __init__(self, folder):
        super().__init__(view([node(name) for name in "abc"]))
        self.project, self.said, self.uploaded = folder / "shop", [], 0
        self.on_upload = lambda: None
        self.services = {
            node_id: self._service(node_id, folder / node_id) for node_id in self.view.nodes
        }
        (self.project / "data").mkdir(parents=True)

    def _service(self, node_id, folder):
        async def find(digest, index=0):
            return location_of(self.view, node_id, digest)

        folder.mkdir()
        calls = SimpleNamespace(find=find, reach=self.reach)
        space = DiskSpace(AgentSettings(), node_id, folder, measure=lambda _: None)
        me, engine = SimpleNamespace(name=node_id, cluster_id="c"), SimpleNamespace(close=list)
        return ImageService(engine, calls, space, me, folder, 1 << 30)

    async def reach(self, node_id):
        service = self.services[node_id]

        async def call(method, body, payloads=(), *, timeout_s):
            if method == PUT:
                self.on_upload()
                self.uploaded += sum(map(len, payloads))
            answer = service._put if method == PUT else service._fetch
            return await answer(SimpleNamespace(body=body, payloads=payloads))

        @asynccontextmanager
        async def stream(method, body):
            chunks = service._read(SimpleNamespace(body=body))
            try:
                yield chunks
            finally:
                await chunks.aclose()

        return SimpleNamespace(call=call, stream=stream)

    def mounting(self, **volumes):
        lines = (
            f"  {name}: {{image: x, volumes: [{volume}]}}\n" for name, volume in volumes.items()
        )
        (self.project / "compose.yml").write_text(f"services:\n{''.join(lines)}")

    def write(self, path, data=LARGE):
        (self.project / path).parent.mkdir(parents=True, exist_ok=True)
        (self.project / path).write_bytes(data)

    async def deploy(self):
        self.said.clear()
        loaded, tell = load_stack(self.project), lambda event: self.said.append(str(event))
        return dict((await deploy(self, loaded, NEVER, wait_s=None, tell=tell)).effects)

    async def plan(self):
        self.said.clear()
        loaded, tell = load_stack(self.project), lambda event: self.said.append(str(event))
        return await dry_run(self, loaded, NEVER, tell=tell)

    async def start(self, service="db"):
        """Record the service's volumes, as the leader does once a task has run."""
        names = tuple(mount.source for mount in self.task(service).mounts)
        hold = {"service": f"shop_{service}", "slot": "1", "node_id": "id-b", "names": names}
        await self.propose(HoldVolumes(**hold, placed_at=self.view.index))

    def task(self, service="db"):
        return self.view.find_service(f"shop_{service}").spec.task

    async def members(self, service="db"):
        """Return what the node that is no keeper would unpack: each member with its content."""
        digest = self.task(service).mounts[0].content
        async with self.services["id-c"].archives.fetched(digest, 0, print) as path:
            if path is None:
                return None
            with tarfile.open(path) as archive:
                return {
                    member.name: (
                        member,
                        archive.extractfile(member).read() if member.isreg() else None,
                    )
                    for member in archive
                }

    def has_said(self, text):
        return any(text in message for message in self.said)


@pytest.fixture(autouse=True)
def no_engine(monkeypatch, tmp_path):
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/engine")


@asynccontextmanager
async def running(folder, **volumes):
    cluster = Cluster(folder)
    cluster.mounting(**(volumes or {"db": "./data:/data"}))
    async with asyncio.TaskGroup() as group:
        tasks = [
            group.create_task(service.run(), name="images") for service in cluster.services.values()
        ]
        yield cluster
        for task in tasks:
            task.cancel()


async def test_a_large_folder_arrives_with_modes_and_links_and_without_the_log(
    tmp_path, monkeypatch
):
    async with running(tmp_path) as cluster:
        cluster.write("data/base/1")
        monkeypatch.chdir(cluster.project / "data")
        os.chmod("base/1", 0o640)
        os.link("base/1", "same")
        os.symlink("base//1", "link")
        with socket.socket(socket.AF_UNIX) as left_behind:
            left_behind.bind("db.sock")
        await cluster.deploy()
        found = await cluster.members()
    names = ["volume", "volume/base", "volume/base/1", "volume/link", "volume/same"]
    assert names == list(found)
    file, content = found["volume/base/1"]
    assert (0o640, os.getuid(), LARGE) == (file.mode, file.uid, content)
    assert ["base//1", "volume/base/1"] == [found[name][0].linkname for name in names[3:]]
    assert [f"{DATA}.sent"] == list(cluster.view.configs)
    assert cluster.has_said(f"the data of ./data will lie in the volume {DATA}")


async def test_a_later_deploy_does_not_send_the_archive_again(tmp_path):
    async with running(tmp_path) as cluster:
        cluster.write("data/1")
        await cluster.deploy()
        await cluster.start()
        cluster.uploaded = 0
        assert "unchanged" == (await cluster.deploy())["shop_db"]
        assert not cluster.has_said(f"the data of ./data lies in the volume {DATA}")
        await cluster.propose(RemoveStack(name="shop"))
        await cluster.deploy()
        assert (0, DATA, "") == (cluster.uploaded, *_source(cluster.task()))


def _source(task):
    return task.mounts[0].source, task.mounts[0].content


async def test_a_volume_that_no_task_has_used_still_takes_the_folder(tmp_path):
    async with running(tmp_path) as cluster:
        await cluster.deploy()
        cluster.write("data/1")
        await cluster.deploy()
        assert LARGE == (await cluster.members())["volume/1"][1]
        assert () == cluster.task().files


async def test_an_interrupted_upload_changes_no_service_and_is_resumed(tmp_path):
    async with running(tmp_path) as cluster:
        cluster.write("data/1", LARGE * 4)
        cluster.on_upload = lambda: cluster.uploaded > len(LARGE) and first.cancel()
        async with asyncio.TaskGroup() as group:
            first = group.create_task(cluster.deploy(), name="deploy")
        assert first.cancelled()
        assert not cluster.view.services
        cluster.on_upload, cluster.uploaded = lambda: None, 0
        await cluster.deploy()
        assert cluster.uploaded < 4 * len(LARGE)
        assert LARGE * 4 == (await cluster.members())["volume/1"][1]


async def test_a_folder_that_changes_during_the_upload_is_refused(tmp_path):
    async with running(tmp_path) as cluster:
        cluster.write("data/1")
        cluster.write("data/2", b"old")
        cluster.on_upload = lambda: cluster.write("data/2", b"new")
        with pytest.raises(Conflict, match=r"\./data changed while it was read"):
            await cluster.deploy()
        assert not cluster.view.services


async def test_a_folder_that_cannot_be_read_is_refused_only_while_it_is_needed(
    tmp_path, monkeypatch
):
    def refuse(path, *_):
        raise PermissionError(13, "Permission denied", path)

    async with running(tmp_path) as cluster:
        cluster.write("data/1")
        with monkeypatch.context() as denied:
            denied.setattr(folder_archive, "_open", refuse)
            refusal = (await cluster.plan()).refused
        assert "./data cannot be read whole" in refusal.message
        assert "sudo" in refusal.hint
        await cluster.deploy()
        await cluster.start()
        monkeypatch.setattr(folder_archive, "_open", refuse)
        monkeypatch.setattr("meshswarm.actions.stacks.project._below", refuse)
        assert "unchanged" == (await cluster.deploy())["shop_db"]


@pytest.mark.parametrize(
    ("source", "is_written", "is_refused"),
    [
        ("shop/data", True, True),
        ("shop/data/base", True, True),
        ("shop", True, True),
        ("shop/data", False, False),
        ("shop/database", True, False),
        ("", True, False),
    ],
)
def test_a_folder_that_a_running_container_writes_is_refused(
    tmp_path, monkeypatch, source, is_written, is_refused
):
    mount = {"Type": "bind", "RW": is_written, "Source": str(tmp_path / source)}
    monkeypatch.setattr(Engine, "containers", lambda *_: [{"Names": ["/db-1"], "Mounts": [mount]}])
    (tmp_path / "engine").touch()
    cluster = Cluster(tmp_path)
    cluster.mounting(db="./data:/data")
    loaded = load_stack(cluster.project)
    checking = folder_sending.check_folders(cluster.view, loaded, loaded.spec, print)
    if not is_refused:
        assert asyncio.run(checking) is None
        return
    with pytest.raises(Conflict, match="in use by the running container db-1"):
        asyncio.run(checking)


async def test_a_large_file_that_is_only_read_changes_the_service_with_its_content(tmp_path):
    async with running(tmp_path, db="./model.bin:/model.bin:ro") as cluster:
        cluster.write("model.bin")
        await cluster.deploy()
        assert (MountKind.PROJECT, None) == (
            cluster.task().mounts[0].kind,
            _source(cluster.task())[0],
        )
        os.utime(cluster.project / "model.bin", (1, 1))
        assert {} == (await cluster.plan()).changes
        assert "unchanged" == (await cluster.deploy())["shop_db"]
        first = cluster.task().mounts[0].content
        cluster.write("model.bin", LARGE[::-1])
        assert {"shop_db": "model.bin at /model.bin changed"} == (await cluster.plan()).changes
        assert "updated" == (await cluster.deploy())["shop_db"]
        file, content = (await cluster.members())["volume/file"]
        assert (0o444, 0, LARGE[::-1]) == (file.mode, file.uid, content)
        assert first in duties_of(cluster.view, "id-a", ()).pinned, "a rollback needs it"
        with pytest.raises(Conflict, match="is mounted by a rollback"):
            await cluster.propose(RemoveImage(name=first, force=True))


async def test_the_copy_of_a_folder_can_be_given_up_once_its_volume_is_used(tmp_path):
    async with running(tmp_path) as cluster:
        cluster.write("data/1")
        await cluster.deploy()
        removal = RemoveImage(name=_source(cluster.task())[1])
        with pytest.raises(Conflict, match="no task has started"):
            await cluster.propose(removal)
        await cluster.start()
        await cluster.propose(removal)
        assert {} == duties_of(cluster.view, "id-a", ()).pinned
        assert await cluster.members() is None


async def test_a_task_gets_no_archive_that_was_never_sent(tmp_path):
    async with running(tmp_path) as cluster:
        cluster.write("data/1")
        await cluster.propose(PutStack(spec=load_stack(cluster.project).spec))
        assert UNSENT == _source(cluster.task())[1]
        with pytest.raises(RuntimeFailure, match="deploy the project again"):
            await cluster.members()


async def test_a_limited_key_gets_at_the_folders_of_its_own_stack_only(tmp_path):
    def check(command, stack):
        check_command(command, "ci", Access(role=AccessRole.DEPLOY, stacks=(stack,)), cluster.view)

    async with running(tmp_path, db="./data:/data:ro") as cluster:
        cluster.write("data/1")
        await cluster.deploy()
    for command in cluster.proposed:
        check(command, "shop")
    (image,), ours = cluster.view.images.values(), cluster.view.find_service("shop_db").spec
    as_layer = Manifest(config=image.manifest.config, layers=(), platform="linux/amd64")
    theirs = evolve(ours, name="bank_db", stack="bank", task=evolve(ours.task, networks=()))
    for command in (
        PutImage(manifest=image.manifest, nodes=()),
        PutImage(manifest=as_layer, nodes=()),
        PutStack(spec=evolve(cluster.proposed[-1].spec, name="bank", services=(theirs,))),
    ):
        with pytest.raises(Denied, match="not stack shop"):
            check(command, "bank")


async def test_low_disks_refuse_only_changed_files(tmp_path):
    async with running(tmp_path, db="./data:/data:ro") as cluster:
        cluster.write("data/1")
        await cluster.deploy()
        for each_node in cluster.view.sorted_nodes():
            low = evolve(
                each_node, description=evolve(each_node.description, low_disk="its disk is low")
            )
            cluster.view = evolve(cluster.view, nodes=cluster.view.nodes.set(each_node.id, low))
        assert "unchanged" == (await cluster.deploy())["shop_db"]
        cluster.write("data/2")
        with pytest.raises(Conflict, match=r"no node with an engine can take \./data"):
            await cluster.deploy()


async def test_a_mount_that_docker_s_client_adds_leaves_the_large_files_alone(tmp_path):
    async with running(tmp_path, db="./data:/data, ./maps:/maps:ro") as cluster:
        cluster.write("data/1")
        cluster.write("maps/1")
        await cluster.deploy()
    service = cluster.view.find_service("shop_db")
    posted = shown_spec(cluster.view, service)
    posted["TaskTemplate"]["ContainerSpec"]["Mounts"].append({"Type": "tmpfs", "Target": "/t"})
    command, _ = update(cluster.view, service, posted)
    mounts = {mount.target: mount for mount in command.spec.task.mounts}
    assert MountKind.TMPFS is mounts.pop("/t").kind
    assert {mount.target: mount for mount in service.spec.task.mounts} == mounts


NESTED = {"db": "./data:/data", "web": "./data/uploads:/up"}


@pytest.mark.parametrize("content", [b"small", LARGE], ids=["small", "large"])
async def test_a_part_of_a_folder_stays_in_the_volume_of_the_whole(tmp_path, content):
    async with running(tmp_path, **NESTED) as cluster:
        cluster.write("data/uploads/1", content)
        await cluster.deploy()
        whole, part = cluster.task(), cluster.task("web")
        assert (_source(whole), "uploads") == (_source(part), part.mounts[0].subpath)
        assert [file.source for file in whole.files] == [file.source for file in part.files]
        await cluster.start()
        cluster.mounting(web=NESTED["web"])
        assert "unchanged" == (await cluster.deploy())["shop_web"]


@pytest.mark.parametrize("engine", ["20.10.24", "26.0.0"])
def test_a_limited_key_mounts_a_part_only_where_no_engine_follows_links(tmp_path, engine):
    cluster, one = Cluster(tmp_path), node("a")
    cluster.mounting(**NESTED)
    state = view([evolve(one, description=evolve(one.description, engine_version=engine))])
    command = PutStack(spec=load_stack(cluster.project).spec)
    refusal = pytest.raises(Denied, match="the engine of a is older than version 26")
    with refusal if engine < "26" else nullcontext():
        check_command(command, "ci", Access(role=AccessRole.DEPLOY, stacks=("shop",)), state)


@pytest.mark.parametrize("mode", ["rw", "ro"])
async def test_folders_that_were_deployed_apart_stay_apart(tmp_path, mode, monkeypatch):
    async with running(tmp_path, db="./data:/data", web=f"./data/up:/up:{mode}, /x") as cluster:
        cluster.write("data/up/1", b"1")
        with monkeypatch.context() as patch:  # release 0.3 deployed each folder by itself
            names = {name_of("shop", path) for path in ("data", "data/up")}
            patch.setattr("meshswarm.actions.stacks.folder_volumes._known", lambda *_: names)
            await cluster.deploy()
        form = FileForm.SEED if mode == "rw" else FileForm.FOLDER
        assert [(name_of("shop", "data/up"), form)] == [
            (file.source.removesuffix(".seed"), file.form) for file in cluster.task("web").files
        ]
        before = cluster.task("web")
        await cluster.deploy()
        assert before == cluster.task("web")
        assert cluster.has_said("`data/up` is kept apart from `data`")


@pytest.mark.parametrize(("first_s", "later_s"), [(1_000, 2_000), (0, 2_000), (1_000, 0)])
async def test_a_small_writable_folder_keeps_its_times_and_new_times_change_nothing(
    tmp_path, first_s, later_s
):
    """Release 0.4 and git sources send the time 0."""
    async with running(tmp_path) as cluster:
        cluster.write("data/upload", b"old")
        for path in ("data/upload", "data"):
            os.utime(cluster.project / path, (first_s, first_s))
        await cluster.deploy()
        configs = cluster.view.configs
        seed = configs[f"{DATA}.seed"]
        with tarfile.open(fileobj=io.BytesIO(seed.data)) as archive:
            assert [first_s, first_s] == [member.mtime for member in archive]

        for path in ("data/upload", "data"):
            os.utime(cluster.project / path, (later_s, later_s))
        await cluster.deploy()
        assert configs == cluster.view.configs
        assert [] == trial_commands(cluster.view, load_stack(cluster.project))
