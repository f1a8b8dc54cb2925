"""Volumes: unnamed ones stay with their slot, and none is taken for what it is not."""

from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.agent.runtimes.docker import background
from meshswarm.agent.runtimes.docker import runtime as docker
from meshswarm.agent.runtimes.docker.volumes.task_volumes import differences_of
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.volumes.folders import is_plain
from meshswarm.ids import ServiceId, TaskId
from meshswarm.model.given_names import RENEWAL, unnamed
from meshswarm.model.task import DesiredState, Reason, TaskState
from meshswarm.model.volume import Mount, MountKind
from meshswarm.store.assignments import Assignment
from tests.agent.assignments import assignment, gone, upsert
from tests.agent.engine_node import T1, T2, Node, desiring, docker_task, wanted
from tests.agent.ground import SLEEP, ended
from tests.docker.ground import DockerGround
from tests.support.docker_engine import IMAGE
from tests.support.fake_engine import FakeEngine

DATA = Mount(kind=MountKind.VOLUME, target="/data")
FIRST, SECOND = "demo_web.1.t1", "demo_web.1.t2"


@pytest.fixture(autouse=True)
def _impatience(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(docker, "RELIST_S", 0.2)
    monkeypatch.setattr(background, "SWEEP_S", 0.1)


def keeping(task_id: str = "t1") -> Assignment:
    """A task of slot 1 with an unnamed volume."""
    number = int(task_id[1:])
    return wanted(task_id, slot=1, fencing=number, runs=docker_task(mounts=(DATA,)))


# --- in a real engine -----------------------------------------------------------------------------


@pytest.mark.docker
async def test_the_next_container_of_a_slot_has_the_same_unnamed_volumes(
    ground: DockerGround,
) -> None:
    """The service's own ones and those of its image, with what the image has there."""
    image = f"{IMAGE}-{ground.cluster}"
    name, _, tag = image.partition(":")
    made = ground.client.containers.create(IMAGE, ["true"])
    made.commit(name, tag, changes=["VOLUME /declared"])
    made.remove()
    place = (ServiceId("web"), 1)
    shell = "cat /data/x /declared/x; echo $0 >>/data/x; echo $0 >>/declared/x"
    try:
        async with ground.running() as runtime:
            runtime.board.places = lambda: {place: {T1, T2}}
            for task_id in (T1, T2):
                runtime.board.places = lambda task_id=task_id: {place: {task_id}}  # type: ignore[misc]
                runs = ground.made(
                    image=image, command=("/bin/sh", "-c", shell, task_id), mounts=(DATA,)
                )
                await runtime.prepare(assignment(task_id, runs=runs))
                await runtime.start(task_id)
                await ended(runtime, task_id)
            groups = [g async for g in runtime.logs(T2, follow=False, tail=None, since_ms=0)]
            assert ["t1", "t1"] == [x.text for group in groups for x in group]
            runtime.board.places = dict
            await runtime.remove(T1)
            assert 2 == len(ground.volumes())
            await runtime.remove(T2)
            await ground.until(lambda: [] == ground.volumes())
    finally:
        for container in ground.client.containers.list(all=True, filters={"ancestor": image}):
            container.remove()
        ground.client.images.remove(image)


@pytest.mark.docker
async def test_a_renewal_gets_new_volumes_and_its_rollback_the_old(ground: DockerGround) -> None:
    place, seen = (ServiceId("web"), 1), []
    async with ground.running() as runtime:
        for number, renewal in enumerate(["", "7", "7", ""], 1):
            task_id = TaskId(f"t{number}")
            runtime.board.places = lambda task_id=task_id: {place: {task_id}}  # type: ignore[misc]
            runs = ground.spec(f"echo {task_id} >>/data/x; cat /data/x", mounts=(DATA,))
            runs = evolve(runs, labels={RENEWAL: renewal} if renewal else {})
            await runtime.prepare(assignment(task_id, runs=runs))
            await runtime.start(task_id)
            await ended(runtime, task_id)
            groups = [g async for g in runtime.logs(task_id, follow=False, tail=None, since_ms=0)]
            seen.append([x.text for group in groups for x in group])
            if number > 1:
                await runtime.remove(TaskId(f"t{number - 1}"))
            await runtime.volumes.sweep()
        assert [["t1"], ["t2"], ["t2", "t3"], ["t1", "t4"]] == seen
        runtime.board.places = dict
        await runtime.remove(task_id)
        await ground.until(lambda: [] == ground.volumes())


@pytest.mark.docker
def test_empty_options_leave_the_data_in_the_engines_folder(ground: DockerGround) -> None:
    options = dict.fromkeys(("type", "o", "device"), "")
    volume = ground.client.volumes.create(f"test_{ground.cluster}", driver_opts=options)
    try:
        mounts = [f"{volume.name}:/data"]
        ground.client.containers.run(IMAGE, ["touch", "/data/x"], volumes=mounts, remove=True)
        assert Path(volume.attrs["Mountpoint"], "x").exists()
        assert is_plain(volume.attrs)
    finally:
        volume.remove()


@pytest.mark.docker
async def test_a_volume_of_other_options_is_refused_by_name(ground: DockerGround) -> None:
    name = f"test_{ground.cluster}"
    volume = ground.client.volumes.create(
        name, driver_opts={"type": "tmpfs", "device": "old", "o": "size=1m"}
    )
    mount = Mount(
        kind=MountKind.VOLUME,
        source=name,
        target="/data",
        driver_options={"type": "tmpfs", "device": "new", "o": "size=1m"},
    )
    try:
        async with ground.running() as runtime:
            with pytest.raises(RuntimeFailure) as failure:
                await runtime.prepare(assignment(runs=ground.spec("true", mounts=(mount,))))
    finally:
        volume.remove()
    assert Reason.MOUNT_FAILED is failure.value.reason
    assert f"the volume {name} on node " in failure.value.message
    assert "device is `old`, not `new`" in failure.value.message


@pytest.mark.docker
async def test_a_service_does_not_join_its_double_of_docker_compose_on_the_same_data(
    ground: DockerGround, tmp_path: Path
) -> None:
    name = f"test_{ground.cluster}"
    ground.client.volumes.create(name, labels={"test": ground.cluster})
    labels = {"com.docker.compose.project": ground.cluster, "com.docker.compose.service": "db"}
    binds = [f"{name}:/data", f"{tmp_path}:/logs"]
    command = ["/bin/sh", "-c", SLEEP]
    theirs = ground.client.containers.run(
        IMAGE, command, labels=labels, name=f"{name}-db-1", volumes=binds, detach=True
    )
    data = Mount(kind=MountKind.VOLUME, source=name, target="/d")
    logs = Mount(kind=MountKind.BIND, source=str(tmp_path), target="/l")

    def task(number: int, service: str, mount: Mount) -> Assignment:
        whose = {"stack": ground.cluster, "service_name": f"{ground.cluster}_{service}"}
        runs = ground.spec(SLEEP, mounts=(mount,), labels=labels)  # as if Compose built its image
        return assignment(f"t{number}", runs=runs, **whose)

    try:
        async with ground.running() as runtime:
            for mount in (data, logs):
                with pytest.raises(RuntimeFailure, match=f"`docker stop {name}-db-1`") as failure:
                    await runtime.prepare(task(1, "db", mount))
                assert Reason.MOUNT_FAILED is failure.value.reason
            await runtime.prepare(task(2, "db", evolve(data, read_only=True)))
            await runtime.prepare(task(3, "backup", data))
            theirs.stop(timeout=0)
            await runtime.prepare(prepared := task(4, "db", data))
        theirs.start()
        async with ground.running() as runtime:  # the node was away between these two steps
            with pytest.raises(RuntimeFailure, match=f"`docker stop {name}-db-1`"):
                await runtime.start(prepared.task.id)
            theirs.stop(timeout=0)
            await runtime.start(prepared.task.id)
            await runtime.prepare(task(5, "db", data))
    finally:
        theirs.remove(force=True)


@pytest.mark.docker
async def test_changed_labels_of_a_volume_are_told_by_name(ground: DockerGround) -> None:
    name = f"test_{ground.cluster}"
    there = {"team": "a", "com.docker.compose.project": "shop", "kept": "yes"}
    volume = ground.client.volumes.create(name, labels=there)
    mount = Mount(
        kind=MountKind.VOLUME, source=name, target="/data", labels={"team": "b", "kept": "yes"}
    )
    try:
        async with ground.running() as runtime:
            await runtime.prepare(assignment(runs=ground.spec(SLEEP, mounts=(mount,))))
            held = await runtime.start(T1)
            said = f"the volume {name} keeps the labels that it was made with: team is `a`, not `b`"
            assert said == held.warning
            ground.client.containers.get(held.runtime_id).remove(force=True)
    finally:
        volume.remove()


# --- who has which --------------------------------------------------------------------------------


async def test_a_crash_costs_no_unnamed_volume(engine: FakeEngine, tmp_path: Path) -> None:
    engine.declared["image:1"] = ["/declared/", "/data"]
    async with Node(engine, tmp_path).running(keeping()) as node:
        assert (await node.says(TaskState.RUNNING)).has_unnamed_volumes
        engine.containers[FIRST].end(1)
        assert (await node.says(TaskState.FAILED, Reason.EXITED)).has_unnamed_volumes
        node.supervisor.assign(upsert(keeping("t2")))
        await node.says(TaskState.RUNNING, task_id=T2)
        assert {"/data", "/declared"} == set(engine.containers[SECOND].volumes)
        assert engine.containers[FIRST].volumes == engine.containers[SECOND].volumes


async def test_a_named_volume_that_somebody_removed_is_waited_for(
    engine: FakeEngine, tmp_path: Path
) -> None:
    named = Mount(kind=MountKind.VOLUME, source="data-{{.Task.Slot}}", target="/data")
    first, again = (
        wanted(name, slot=1, runs=docker_task(mounts=(named,))) for name in ("t1", "t2")
    )
    async with Node(engine, tmp_path).running(first) as node:
        assert "" == (await node.says(TaskState.RUNNING)).message
        del engine.containers[FIRST], engine.volumes["data-1"]
        node.supervisor.assign(upsert(evolve(again, kept_volumes=("data-{{.Task.Slot}}",))))
        said = (await node.says(TaskState.PREPARING, Reason.MOUNT_FAILED, task_id=T2)).message
        assert "it waits for its data: data-1 is gone from node node-a. Restore it" in said
        assert "`meshswarm volume forget data-1 --node node-a`" in said
        assert "data-1" not in engine.volumes
        node.supervisor.assign(upsert(again))  # a user has forgotten the volume
        await node.says(TaskState.RUNNING, task_id=T2)


async def test_a_path_that_has_held_data_is_not_made_again(
    engine: FakeEngine, tmp_path: Path
) -> None:
    bound = Mount(kind=MountKind.BIND, source="/srv/gone-db/", target="/data")
    task = wanted("t1", slot=1, runs=docker_task(mounts=(bound,)))
    async with Node(engine, tmp_path).running(evolve(task, kept_volumes=("/srv/gone-db",))) as node:
        said = (await node.says(TaskState.PREPARING, Reason.MOUNT_FAILED)).message
        assert "it waits for its data: /srv/gone-db is gone from node node-a" in said
        node.supervisor.assign(upsert(task))
        await node.says(TaskState.RUNNING)


async def test_an_unnamed_volume_outlives_containers_that_were_cleared_away(
    engine: FakeEngine, tmp_path: Path
) -> None:
    """`docker container prune` while the next task waits for its turn."""
    async with Node(engine, tmp_path).running(keeping()) as node:
        await node.says(TaskState.RUNNING)
        engine.containers[FIRST].end(1)
        await node.says(TaskState.FAILED, Reason.EXITED)
        volumes = engine.containers.pop(FIRST).volumes
        await node.until(lambda: node.runtime.board.look(T1) is None)
        node.supervisor.assign(upsert(keeping("t2")))
        await node.says(TaskState.RUNNING, task_id=T2)
        assert volumes == engine.containers[SECOND].volumes


async def test_a_task_that_starts_first_has_a_volume_of_its_own(
    engine: FakeEngine, tmp_path: Path
) -> None:
    async with Node(engine, tmp_path).running(keeping()) as node:
        await node.says(TaskState.RUNNING)
        first = engine.containers[FIRST].volumes["/data"]
        node.supervisor.assign(upsert(keeping("t2")))
        await node.says(TaskState.RUNNING, task_id=T2)
        second = engine.containers[SECOND].volumes["/data"]
        assert first != second
        node.supervisor.assign(upsert(desiring(keeping(), DesiredState.REMOVE)))
        await node.until(lambda: [second] == list(engine.volumes))
        engine.containers[SECOND].end(1)
        await node.says(TaskState.FAILED, Reason.EXITED, T2)
        node.supervisor.assign(upsert(keeping("t3")))
        await node.says(TaskState.RUNNING, task_id=TaskId("t3"))
        assert {"/data": second} == engine.containers["demo_web.1.t3"].volumes


async def test_unnamed_volumes_go_with_their_slot_and_named_ones_stay(
    engine: FakeEngine, tmp_path: Path
) -> None:
    named = Mount(kind=MountKind.VOLUME, source="kept", target="/kept")
    task = wanted(runs=docker_task(mounts=(DATA, named)))
    async with Node(engine, tmp_path).running(task) as node:
        await node.says(TaskState.RUNNING)
        assert 2 == len(engine.volumes)
        node.supervisor.assign(gone("t1"))
        said = await node.says(TaskState.SHUTDOWN, Reason.NODE_RETURNED)
        assert said.message.endswith("its unnamed volumes did not move with it")
        await node.until(lambda: {} == engine.containers)
        await node.until(lambda: ["kept"] == list(engine.volumes))


async def test_the_unnamed_volumes_of_a_slot_with_a_standby_are_retained(
    engine: FakeEngine, tmp_path: Path
) -> None:
    first = keeping()
    async with Node(engine, tmp_path).running(first) as node:
        await node.says(TaskState.RUNNING)
        node.runtime.board.retained = {(first.task.service_id, 1)}
        node.supervisor.assign(gone("t1"))
        await node.until(lambda: {} == engine.containers)
        await node.runtime.volumes.sweep()
        assert 1 == len(engine.volumes)
        node.runtime.board.retained = ()
        await node.until(lambda: {} == engine.volumes)


def test_what_an_image_declares_gives_way_to_what_is_mounted_there() -> None:
    bind = Mount(kind=MountKind.BIND, source="/srv", target="/a")
    runs = docker_task(mounts=(bind, DATA), options={"tmpfs": ["/c:size=1m"]})
    found = unnamed(runs, ("/a/", "/b", "/c", "/data"))
    assert ["/data", "/b"] == [mount.target for mount in found]


@pytest.mark.parametrize(
    ("wanted", "found", "differences"),
    [
        ({}, {"Driver": "nfs", "Options": {"a": "b"}}, []),
        ({"driver_options": {"a": "b"}}, {"Driver": "local", "Options": {"a": "b"}}, []),
        (
            {"driver_options": {"a": "b"}},
            {"Driver": "local", "Options": None},
            ["a is unset, not `b`"],
        ),
        ({"driver": "nfs"}, {"Driver": "local"}, ["its driver is local, not nfs"]),
        ({"driver": "nfs", "driver_options": {"a": "b"}}, {"Driver": "nfs", "Options": None}, []),
        ({"driver": "local"}, {"Driver": "local", "Options": {"o": ""}}, []),
        ({"driver_options": {"o": ""}}, {"Driver": "local", "Options": {"o": ""}}, []),
    ],
)
def test_only_what_is_asked_for_can_differ(
    wanted: dict[str, object], found: dict[str, object], differences: list[str]
) -> None:
    mount = Mount(kind=MountKind.VOLUME, source="v", target="/v", **wanted)  # type: ignore[arg-type]  # tests name real fields
    assert differences == differences_of(mount, found)
