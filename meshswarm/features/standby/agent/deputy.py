"""The deputy: a process that exchanges promises, and renews leases, while its node is stopped.

A restart may fail, and then nobody is left to hand a group over. A takeover would lose all writes
since the stop. So the tasks serve on, uncopied, until the node returns or a user asks for the
takeover. The deputy decides nothing, and the next node ends it before it promises anything itself.
"""

import asyncio
import logging
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.agent.fence.host_fence import HostFence
from meshswarm.agent.fence.interface import Fence, Leased
from meshswarm.agent.fence.watchdog import detach
from meshswarm.agent.network.netserver.directory import Directory
from meshswarm.agent.network.netserver_client import start_apart
from meshswarm.agent.runtimes import procfs
from meshswarm.agent.saved.last_contact import ContactFile
from meshswarm.features.standby.agent.datagrams import OverlayDatagrams
from meshswarm.features.standby.agent.promises import Datagrams, Promises
from meshswarm.formats import codec
from meshswarm.formats.linux_calls import memfd_create
from meshswarm.ids import NodeId
from meshswarm.mesh.keys import KeyPair
from meshswarm.model.standby import VolumeGroup

log = logging.getLogger(__name__)

ROUND_S = 1.0

_SCOPED = ("systemd-run", "--scope", "--quiet", "--collect", "--description=meshswarm's deputy")
"""The scope must not be ordered with the node's unit, or its start would wait for the node's
end."""


@frozen(kw_only=True)
class Charge:
    """The volume groups of a node that stops."""

    node_id: NodeId
    incarnation: int
    rows: dict[str, VolumeGroup]
    tasks: dict[str, list[Leased]]
    """The running tasks of each group. Other tasks with a lease have the key "", and no renewal."""


async def stand_in(
    charge: Charge, datagrams: Datagrams, fence: Fence, boot_ms: Callable[[], int], folder: Path
) -> None:
    """Work until all leases have run out, and no primary asks for promises any more."""
    promises = Promises(charge.node_id, charge.incarnation, lambda: charge.rows, boot_ms, datagrams)
    promises.is_deputy = True
    while True:
        promises.ask()
        await asyncio.sleep(ROUND_S)
        tasks = [
            evolve(
                leased,
                until_ms=max(leased.until_ms, promises.renewed_ms.get(key, 0) + leased.lease_ms),
            )
            for key, some in charge.tasks.items()
            for leased in some
            if not fence.has_cut(leased.task_id)
        ]
        is_asked = any(promises.binding_ms(key) for key in charge.rows)
        if not is_asked and all(leased.until_ms <= boot_ms() for leased in tasks):
            return
        try:
            await fence.hold(tasks, ())
            for key, at_ms in promises.renewed_ms.items():
                ContactFile(folder / f"{key}.renewed").save(at_ms)
        except OSError as error:
            log.warning("cannot renew the leases: %s", error)


def dismiss(data_dir: Path) -> None:
    """End the deputy of the agent with this data directory, if one runs."""
    Directory(data_dir, "deputy").kill()


def appoint(data_dir: Path, charge: Charge, keys: KeyPair, permits: Path) -> None:
    """Start a deputy, which begins its work when this process ends. Blocks."""
    directory = Directory(data_dir, "deputy")
    try:
        directory.path.mkdir(mode=0o700, exist_ok=True)
        with os.fdopen(memfd_create("charge", 0), "w+b", 0) as file:
            file.write(codec.encode((charge, keys), tuple[Charge, KeyPair]))
            arguments = (str(data_dir.absolute()), str(file.fileno()), str(os.getpid()))
            command = [sys.executable, "-P", "-m", __name__, *arguments, str(permits.absolute())]
            start_apart(command, [file.fileno()], directory, _SCOPED)
    except (OSError, subprocess.SubprocessError) as error:
        log.warning("tasks with a standby stop unless this node returns soon: %s", error)


async def _serve(data_dir: Path, charge: Charge, keys: KeyPair, permits: Path) -> None:
    folder, fence = data_dir / "standby", HostFence(data_dir, "", permits)
    datagrams = OverlayDatagrams(keys, folder / "peers", lambda is_needed: None)
    async with asyncio.TaskGroup() as group:
        receiving = group.create_task(datagrams.run(), name="datagrams")
        await stand_in(charge, datagrams, fence, procfs.boot_ms, folder)
        receiving.cancel()


def main() -> None:
    """Start a deputy in a session of its own, print its process id, and end.

    The arguments are the agent's data directory, the descriptor of the charge, the node's pid, and
    the folder of the start permits.
    """
    node = procfs.mark_of(int(sys.argv[3]))
    with open(int(sys.argv[2]), "rb") as file:
        file.seek(0)
        charge, keys = codec.decode(file.read(), tuple[Charge, KeyPair])
    detach()
    while node is not None and node.is_alive:
        procfs.await_end([node], ROUND_S)
    asyncio.run(_serve(Path(sys.argv[1]), charge, keys, Path(sys.argv[4])))


if __name__ == "__main__":
    main()
