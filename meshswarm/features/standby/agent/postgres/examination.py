"""Find out whether a task can have `standby: postgres`, before a deploy stops anything."""

import asyncio
import re
from pathlib import Path

from meshswarm.agent.volumes import folders
from meshswarm.errors import Conflict, Unavailable
from meshswarm.features.standby.agent.postgres.containers import Containers
from meshswarm.features.standby.agent.postgres.data_folder import DataFolder
from meshswarm.features.standby.agent.postgres.folders import Folders
from meshswarm.features.standby.agent.postgres.primary import OWN_FILE, faults_in
from meshswarm.features.standby.agent.postgres.psql import FACTS, session
from meshswarm.features.standby.launch import OLDEST, Launch, launch_of
from meshswarm.model.postgres import HELP, Examination
from meshswarm.model.registry import NeededImage, images_needed

ANSWER_S = 60.0

_LIBRARY = "echo /lib/ld-musl-*; getconf GNU_LIBC_VERSION || true"

_PROBE = f"""
for one in psql pg_basebackup pg_waldump awk; do command -v $one || exit 0; done
postgres --version; {_LIBRARY}
"""

_MUSL = "musl"

_NEW_MAJOR = f"move the data with a dump, as `{HELP}` shows under `A new major version`"


async def examine(containers: Containers, pool: Folders, asked: Examination) -> str:
    """Raise `Conflict` for the first fault of the image, and of the data if this node has it.

    Return how glibc changes for the data, as in "glibc 2.36 to glibc 2.41"; "" if it does not.
    """
    do, engine, image = containers.calls.run, containers.engine, images_needed(asked.task)[0]
    if asked.only_library:
        old = _library_in(await _output_of(containers, asked.former or image, _LIBRARY))
        return _change(old, _library_in(await _output_of(containers, image, _LIBRARY)))
    described = await do(engine.image, await containers.image_of(image))
    launch = launch_of(asked.task, (described or {}).get("Config") or {})
    version, library = await _build_of(containers, image)
    if version < OLDEST:
        raise Conflict(f"it runs PostgreSQL {version}, but needs {OLDEST} or later", hint=HELP)
    volume = await do(engine.volume, asked.volume)
    if volume is None:
        return ""
    data = DataFolder(folders.in_group(volume) or Path(volume["Mountpoint"]), launch.folder)
    if not await do(_check_data, data, version):
        return ""
    former = asked.former
    before = (await _build_of(containers, former))[1] if former and former != image else library
    if (before == _MUSL) != (library == _MUSL):
        said = "it would change between Debian and Alpine, which sort text differently"
        raise Conflict(f"{said}; that damages its indexes", hint=_NEW_MAJOR)
    if not data.volume.is_relative_to(pool.root):
        await pool.require_space(asked.volume, await do(folders.size_of, data.volume))
        await _check_server(containers, asked.volume, data, launch)
    return _change(before, library)


def _change(old: str, new: str) -> str:
    return f"{old} to {new}" if old and new and old != new else ""


async def _output_of(containers: Containers, image: NeededImage, script: str) -> str:
    config = await containers.config(image, "65534:65534", ("sh", "-c", script), {})
    async with asyncio.timeout(ANSWER_S), containers.passing(config) as name:
        return await containers.ended(name)


async def _build_of(containers: Containers, image: NeededImage) -> tuple[int, str]:
    """Return the image's major version of PostgreSQL, and its C library; "" if that is unknown."""
    output = await _output_of(containers, image, _PROBE)
    if (found := re.search(r"\(PostgreSQL\) (\d{1,3})", output)) is None:
        said = f"{image.image} lacks one of postgres, psql, pg_basebackup, pg_waldump and awk"
        raise Conflict(said, hint="`standby: true` works with any image")
    return int(found[1]), _library_in(output)


def _library_in(output: str) -> str:
    if "ld-musl-*" not in output:
        return _MUSL
    glibc = re.search(r"^glibc \d{1,3}\.\d{1,3}", output, re.MULTILINE)
    return glibc[0] if glibc else ""


def _check_data(data: DataFolder, version: int) -> bool:
    """Check the database in the volume, and return whether there is one."""
    own = (data.read("PG_VERSION") or b"").decode(errors="replace").strip()
    if not own:
        for depth in ("", "*/", "*/*/"):
            if any(data.volume.glob(f"{depth}PG_VERSION")):
                said = "it would start empty, since its volume has a database outside its PGDATA"
                raise Conflict(said, hint=f"correct PGDATA; or for another version, {_NEW_MAJOR}")
        return False
    if own != str(version):
        said = f"its data is of PostgreSQL {own:.10}, which version {version} cannot open"
        raise Conflict(said, hint=_NEW_MAJOR)
    if data.names("pg_tblspc") or not data.names("pg_wal"):
        raise Conflict("it has tablespaces, or keeps its WAL in a separate folder", hint=HELP)
    if "standby.signal" in data.names():
        raise Conflict("it is itself the standby of another server", hint=HELP)
    return True


async def _check_server(
    containers: Containers, name: str, data: DataFolder, launch: Launch
) -> None:
    """Check the login and the settings of the server that runs on the data now."""
    do, engine = containers.calls.run, containers.engine
    if await do(data.listener) is None:
        return
    for container in await do(engine.containers, {"volume": [name]}):
        found = await containers.running(container["Id"])
        if found is None or tuple(found["Config"]["Cmd"] or ()) != launch.command:
            continue  # it is another program, or its settings are about to change
        try:
            async with session(containers, container["Id"], data) as psql:
                facts = await psql.ask(FACTS.format(own_file=OWN_FILE))
        except Unavailable as error:
            hint = "POSTGRES_USER must be a superuser who can log in over the local socket"
            raise Conflict(error.message, hint=hint) from error
        for fault in faults_in(facts):
            raise Conflict(fault, hint="correct that first, and then add the standby")
