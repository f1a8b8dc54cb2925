"""Files and folders of a project in a container."""

import pytest

from meshswarm.compose.convert.project_files import EntryKind, FolderEntry, archive_of
from meshswarm.model.file import FileForm, FileKind, FileUse, Reload
from meshswarm.model.volume import Mount, MountKind
from tests.agent.assignments import assignment
from tests.agent.ground import T1, ended
from tests.docker.ground import DockerGround

HTML = archive_of(
    (
        FolderEntry(path="css", kind=EntryKind.FOLDER),
        FolderEntry(path="css/a.css", kind=EntryKind.FILE),
        FolderEntry(path="run", kind=EntryKind.FILE, is_executable=True),
    ),
    {"css/a.css": b"blue\n", "run": b"#!/bin/sh\necho runs\n"},
)


def piece(source: str, form: FileForm) -> FileUse:
    return FileUse(kind=FileKind.CONFIG, source=source, target="/srv/html", form=form)


async def lines_of(ground: DockerGround, shell: str, **task: object) -> list[str]:
    """Run a container with these files and return its output."""
    made = assignment(runs=ground.spec(shell, **task))
    async with ground.running() as runtime:
        await ground.place(made)
        await runtime.prepare(made)
        await runtime.start(T1)
        await ended(runtime)
        output = runtime.logs(T1, follow=False, tail=None, since_ms=0)
        return [line.text async for some in output for line in some]


@pytest.mark.docker
@pytest.mark.parametrize("reload", [None, Reload()])
async def test_a_folder_is_there_with_all_its_files_and_cannot_be_changed(
    ground: DockerGround, reload: Reload | None
) -> None:
    ground.contents = {"one": HTML[:700], "two": HTML[700:]}
    files = (piece("one", FileForm.FOLDER), piece("two", FileForm.MORE))
    shell = "cat /srv/html/css/a.css; /srv/html/run; touch /srv/html/x 2>/dev/null || echo fixed"
    assert ["blue", "runs", "fixed"] == await lines_of(ground, shell, files=files, reload=reload)


@pytest.mark.docker
async def test_a_volume_is_filled_while_it_is_empty_and_then_left_alone(
    ground: DockerGround,
) -> None:
    name = f"{ground.cluster}-data"
    entries = (
        FolderEntry(kind=EntryKind.FOLDER, mode=0o750, owner=(7, 8)),
        FolderEntry(path="a", kind=EntryKind.FILE, mode=0o640, owner=(7, 8), changed_s=99),
    )
    ground.contents = {"one": archive_of(entries, {"a": b"first\n"}, is_seed=True)}
    volume = Mount(kind=MountKind.VOLUME, source=name, target="/srv/html", no_copy=True)
    inner = Mount(kind=MountKind.VOLUME, target="/srv/html/inner")
    task = {"files": (piece("one", FileForm.SEED),), "mounts": (volume, inner)}
    shell = "cd /srv/html; cat a; stat -c '%a %u:%g' . a; stat -c %Y a; echo second >a"
    try:
        assert ["first", "750 7:8", "640 7:8", "99"] == await lines_of(ground, shell, **task)
        ground.client.api.remove_container(_container(ground), v=True)
        assert ["second", "750 7:8", "640 7:8"] == (await lines_of(ground, shell, **task))[:3]
        everywhere = ground.client.containers.list(all=True, filters={"name": f"{name}-filling"})
        assert [] == everywhere
    finally:
        ground.client.api.remove_container(_container(ground), v=True)
        ground.client.volumes.get(name).remove()


def _container(ground: DockerGround) -> str:
    """The id of this cluster's one container."""
    mine = {"label": f"io.meshswarm.cluster={ground.cluster}"}
    (found,) = ground.client.containers.list(all=True, filters=mine)
    return str(found.id)
