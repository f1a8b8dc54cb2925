"""Assemble one node from its parts, and start and stop them together.

Read this module first, as a table of contents. A node claims its data directory, reads the stored
state, opens its mesh endpoint, runs a manager if that is its role, and runs its agent.
`leader_features` and `agent_features` add the features to them. All parts are in one task group, so
a part that fails ends the whole node with an error.
"""

import asyncio
import ctypes
import gc
import linecache
import logging
import resource
import signal
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial

from meshswarm.agent.agent import Agent, Work
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.api.backend import Backend
from meshswarm.api.server import HttpServer
from meshswarm.cluster.clients.needs import NEEDS
from meshswarm.cluster.journal.check import LIVE
from meshswarm.cluster.keys import data_protection
from meshswarm.cluster.keys.data_protection import LockedManager, wrapping_for
from meshswarm.cluster.manager_node import ManagerNode, Restored
from meshswarm.cluster.members.epochs import Outdated
from meshswarm.cluster.members.membership import MANAGERS
from meshswarm.errors import Conflict, MeshswarmError
from meshswarm.formats import oom_killer
from meshswarm.formats.durable_file import stderr_handler
from meshswarm.formats.encryption.key_file import wrapping_key
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.keys import KeyPair, raw
from meshswarm.mesh.peers import EVERYONE, Peer
from meshswarm.model import oom_scores
from meshswarm.model.node import NodeRole
from meshswarm.model.roster import Roster
from meshswarm.node import systemd
from meshswarm.node.agent_features import add_agent_features
from meshswarm.node.datadir import DataDir
from meshswarm.node.leader_features import leader_parts, serve_features
from meshswarm.node.leave_request import LeaveRequests
from meshswarm.node.part_settings import (
    agent_identity_of,
    agent_settings_of,
    cluster_settings_of,
    identity_of,
    membership_of,
    network_settings_of,
    own_keys,
)
from meshswarm.node.role import (
    Again,
    RoleWatch,
    empty_if_shutdown,
    hand_groups_over_if_stop,
    serve_shutdowns,
)
from meshswarm.node.root_access import keep_root_access
from meshswarm.node.start import (
    NodeStart,
    RosterFile,
    addresses_of,
    note_first_start,
    refuse_lost_data,
    refuse_old_managers,
    removed_node,
    start_of,
)
from meshswarm.settings import Settings

log = logging.getLogger("meshswarm.node")

# --- freeing memory -------------------------------------------------------------------------------
# The automatic runs of the garbage collector leave frozen objects out.
#
# glibc keeps freed memory, in up to eight heaps for each core. A node's threads fill each of these
# heaps with the buffers of images and snapshots. Other C libraries lack glibc's calls for this, and
# need none.

THAW_S, THAW_GROWTH = 86_400, 1.25
"""The time between two looks at the node's memory, and the growth after which all is inspected."""


async def collect_frozen() -> None:
    """Free the garbage that managers freeze together with their rows at each snapshot."""
    blocks = sys.getallocatedblocks()
    while True:
        await asyncio.sleep(THAW_S)
        if sys.getallocatedblocks() > THAW_GROWTH * blocks:
            gc.unfreeze()
            gc.collect()
            gc.freeze()
            blocks = sys.getallocatedblocks()


M_ARENA_MAX = -8
"""The parameter of mallopt(3) for the number of heaps."""

TRIM_S = 10.0


def share_one_heap() -> None:
    """Let all later threads use one heap. They seldom wait for it, since they take turns anyway."""
    if set_option := getattr(ctypes.CDLL(None), "mallopt", None):
        set_option(M_ARENA_MAX, 1)


async def return_free_pages() -> None:
    """Return the heap's free pages to the kernel, until cancelled."""
    calls, trim = Calls("heap", 1), getattr(ctypes.CDLL(None), "malloc_trim", None)
    while trim:
        await asyncio.sleep(TRIM_S)
        await calls.run(trim, ctypes.c_size_t(0))


# --- running a node -------------------------------------------------------------------------------

LOG_FORMAT = "%(levelname)s %(name)s %(message)s"

GC_THRESHOLD = (5_000, 2, 500)
"""The thresholds of the garbage collector, whose runs stop every thread.

It inspects the young objects after 5,000 new ones, and their survivors after 20,000. Only after
ten million does it inspect all objects, because that takes long with a large state. Rows contain no
cycles, so they are freed without it.
"""

SWITCH_S = 0.0002
"""The time that a thread may hold the interpreter while another thread waits.

The journal's thread needs the interpreter for moments, several times in each commit. With Python's
default of 5 ms, a busy event loop would make it wait that long each time.
"""

ANNOUNCE_S = 2.0
"""The time that a stopping node waits for the cluster to record that the node will return."""

STOP_TASKS_S = 30.0
"""How long the tasks of a removed node have to stop."""

OPEN_FILES = 32_768
"""The number of files that this process may have open, if the host allows it.

Each connection takes two, and a few hundred command lines would use up the usual 1,024.
"""

HAND_OVER_S = 2.0
"""The time that a stopping leader waits for a new leader. Then it stops anyway."""

SPARE_S = 5.0
"""The time that systemd leaves a removed node beyond `STOP_TASKS_S` and `HAND_OVER_S`. If systemd
killed the node first, tasks would stay behind that nobody stops."""

MEMORY_PARTS = {"thaw": collect_frozen, "heap": return_free_pages}


def run(settings: Settings) -> int:
    """Run the node until SIGTERM, SIGINT or SIGPWR, and return the exit code of the process.

    Raises the error that kept the node from starting, or that ended it.
    """
    _log_to_stderr(settings)
    _prepare_process()
    keys, unlock_key = own_keys(settings), None
    while True:
        with DataDir.claim(settings.node.data_dir, settings.cluster.id, settings.me.id) as data_dir:
            stored = RosterFile(data_dir.path).load()
            start = start_of(settings, stored)
            refuse_lost_data(settings, stored)
            try:
                again = asyncio.run(_serve(settings, keys, data_dir, start, unlock_key))
            except ExceptionGroup as errors:
                cause = _cause(errors)
                if not isinstance(cause, Outdated):
                    raise cause from errors
                log.warning("starting again without the outdated data: %s", cause.message)
                continue
        if again is None:
            return 0
        unlock_key = again.unlock_key
        log.info("starting again %s", again.why)


def _prepare_process() -> None:
    """Outlast a closed terminal and a lack of memory, allow many connections, and set `HOME`."""
    oom_killer.protect_self(oom_scores.NODE)
    systemd.supply_home()
    share_one_heap()
    linecache.clearcache()  # attrs leaves 2 MiB of generated source there, for debuggers
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # `process.launch_steps` resets this for tasks
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES if hard == resource.RLIM_INFINITY else min(OPEN_FILES, hard)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


async def _serve(
    settings: Settings,
    keys: KeyPair,
    data_dir: DataDir,
    start: NodeStart,
    unlock_key: bytes | None,
) -> Again | None:
    """Run all parts of the node until it is asked to stop or one of them fails.

    Returns None if it was asked to stop. A manager that is locked runs only its agent until it gets
    another `unlock_key`. Then it has to start again.
    """
    sys.setswitchinterval(SWITCH_S)
    gc.disable()  # until the stored state is read
    restored = stored_state(settings, data_dir, start, keys, unlock_key)
    note_first_start(settings)
    stop = asyncio.Event()
    roles = RoleWatch(RosterFile(data_dir.path), addresses_of(settings), start.role, stop)
    _stop_on_signals(roles)
    peers = start.peers if restored else (*start.peers, *_admins(data_dir, start))
    endpoint = _endpoint(settings, keys, data_dir, peers)
    fenced = _fence_of(endpoint)
    if restored is None:
        _stand_in(settings, endpoint, data_dir, start, roles)
    try:
        async with endpoint.opened(), asyncio.TaskGroup() as parts:
            manager = None
            if restored is not None:
                manager = roles.manager = _manager(
                    settings, endpoint, restored, keys, start, unlock_key
                )
            agent = _agent(settings, endpoint, data_dir, start, keys, roles.take, manager)
            works = _manager_parts(settings, manager, endpoint, agent, keys) if manager else {}
            works |= {
                "leaving": LeaveRequests(data_dir.path, agent.leave).run,
                "releases": partial(refuse_old_managers, endpoint, start.managers),
            }
            works |= {"agent": agent.run, "role": roles.run, **MEMORY_PARTS}
            running = [parts.create_task(work(), name=name) for name, work in works.items()]
            parts.create_task(_stop_when_fenced(fenced), name="fence")
            _start_collector()
            systemd.notify("READY=1")
            log.info("started node=%s id=%s", settings.node.name, settings.me.id)
            await stop.wait()
            await _prepare_stop(settings, agent, manager, roles)
            for task in running:
                task.cancel()
            fenced.cancel()
    finally:
        if restored is not None:
            await restored.journal.close()
    log.info("stopped node=%s", settings.node.name)
    if roles.is_removed:
        raise removed_node(data_dir.path)
    if manager is not None:
        unlock_key = manager.protection.unlock_key
    return roles.again(unlock_key)


def _fence_of(endpoint: Endpoint) -> asyncio.Future[Conflict]:
    """Return a future for the error with which the cluster shuts this node out."""
    fenced: asyncio.Future[Conflict] = asyncio.get_running_loop().create_future()
    endpoint.on_fenced(fenced.set_result)
    endpoint.fence_by(lambda _: 0)  # only a running manager knows whom else to shut out
    return fenced


def _start_collector() -> None:
    """Turn the garbage collector on.

    It never checks the objects that exist now, because they live as long as the node.
    """
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLD)
    gc.enable()


def _stop_on_signals(roles: RoleWatch) -> None:
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, roles.stop_for_good)
    loop.add_signal_handler(signal.SIGPWR, partial(roles.stop_for_good, is_shutdown=True))


def _endpoint(
    settings: Settings, keys: KeyPair, data_dir: DataDir, peers: tuple[Peer, ...]
) -> Endpoint:
    return Endpoint(
        keys,
        name=settings.node.name,
        incarnation=data_dir.incarnation,
        listen=settings.mesh.listen if settings.me.address else None,
        peers=peers,
        addresses_file=data_dir.path / "addresses",
    )


def _stand_in(
    settings: Settings, endpoint: Endpoint, data_dir: DataDir, start: NodeStart, roles: RoleWatch
) -> None:
    """Answer callers that expect a working manager: this node is a worker, or a locked manager."""
    if start.role is NodeRole.MANAGER:
        directory = data_dir.path / LIVE
        limits = cluster_settings_of(settings)
        LockedManager(settings.me.name, directory, limits, endpoint, roles.unlocked)
    else:
        endpoint.answer_as_worker()
        roles.worker_endpoint = endpoint
    endpoint.set_needs(NEEDS)
    endpoint.on_call(MANAGERS, roles.tell_managers, roles=EVERYONE)


def _admins(data_dir: DataDir, start: NodeStart) -> Iterator[Peer]:
    """Yield the clients that can unlock this manager and are not in its settings file."""
    known = {peer.id for peer in start.peers} | {peer.name for peer in start.peers}
    for peer in data_protection.load(data_dir.path / LIVE):
        if known.isdisjoint((peer.id, peer.name)):
            yield peer


async def _prepare_stop(
    settings: Settings, agent: Agent, manager: ManagerNode | None, roles: RoleWatch
) -> None:
    """Prepare the cluster for the end of this node.

    Announce a restart, after emptying the host if that shuts down. A node that was removed stops
    its tasks instead. Then transfer leadership.
    """
    if roles.is_removed or not roles.again(None):  # systemd would kill a node that starts again
        systemd.notify("STOPPING=1")
    if roles.is_removed:
        for work in agent.before_removal:
            await work()
        systemd.notify(f"EXTEND_TIMEOUT_USEC={round(1e6 * (STOP_TASKS_S + HAND_OVER_S + SPARE_S))}")
        await agent.stop_tasks(STOP_TASKS_S)
    elif await empty_if_shutdown(settings, agent, manager, roles):
        await agent.announce_restart(settings.liveness.reboot_ms, ANNOUNCE_S)
    else:
        await hand_groups_over_if_stop(settings, agent, roles)
        if settings.liveness.restart_ms:
            await agent.announce_restart(settings.liveness.restart_ms, ANNOUNCE_S)
        for work in agent.before_absence if roles.is_asked_to_stop else ():
            await work()
    if manager is not None:
        await manager.leave_leadership(HAND_OVER_S)


async def _stop_when_fenced(fenced: asyncio.Future[Conflict]) -> None:
    raise await fenced


def stored_state(
    settings: Settings,
    data_dir: DataDir,
    start: NodeStart,
    keys: KeyPair,
    unlock_key: bytes | None = None,
) -> Restored | None:
    """Return the stored state from which a manager starts; None on a worker, and on a manager that
    is locked."""
    if start.role is not NodeRole.MANAGER:
        return None
    directory = data_dir.path / LIVE
    wrapping = wrapping_for(directory, wrapping_key(raw(keys.secret)), unlock_key)
    if wrapping is None:
        return None
    return ManagerNode.recover(
        directory,
        identity_of(settings),
        membership_of(start),
        cluster_settings_of(settings),
        wrapping,
    )


def _manager(
    settings: Settings,
    endpoint: Endpoint,
    restored: Restored,
    keys: KeyPair,
    start: NodeStart,
    unlock_key: bytes | None,
) -> ManagerNode:
    return ManagerNode(
        identity_of(settings),
        membership_of(start),
        endpoint,
        restored,
        cluster_settings_of(settings),
        keys,
        unlock_key=unlock_key,
    )


def _agent(
    settings: Settings,
    endpoint: Endpoint,
    data_dir: DataDir,
    start: NodeStart,
    keys: KeyPair,
    on_roster: Callable[[Roster], None],
    manager: ManagerNode | None,
) -> Agent:
    me = settings.me
    own_first = sorted(start.managers, key=lambda peer: (peer.id != me.id, peer.name))
    agent = Agent(
        endpoint,
        agent_settings_of(settings),
        agent_identity_of(settings, start, data_dir.incarnation),
        own_first,
        data_dir.path / "agent",
        on_roster=on_roster,
        wrapping=wrapping_key(raw(keys.secret)),
        network=None if settings.node.witness else network_settings_of(settings),
    )
    add_agent_features(agent, keys, (lambda: manager.driver.feed.view) if manager else None)
    return agent


def _manager_parts(
    settings: Settings, manager: ManagerNode, endpoint: Endpoint, agent: Agent, keys: KeyPair
) -> dict[str, Work]:
    serve_features(manager, endpoint, settings)
    serve_shutdowns(manager, endpoint)
    manager.fenced_services = agent.fenced_services
    agent.session.is_vital = lambda: manager.driver.core.status().is_vital
    return {
        "manager": manager.run,
        "root access": partial(keep_root_access, manager, keys, settings.node.data_dir),
        **leader_parts(manager, endpoint, agent),
        "http": HttpServer(Backend(settings, manager, endpoint)).run,
    }


def _log_to_stderr(settings: Settings) -> None:
    folders = (settings.node.data_dir, settings.node.data_dir.parent)  # the second one under `dev`
    logging.Formatter.converter = time.gmtime
    logging.basicConfig(
        handlers=[stderr_handler(*(folder / "node.log" for folder in folders))],
        level=settings.log.level.value.upper(),
        format=("" if systemd.logs_to_journal() else "%(asctime)sZ ") + LOG_FORMAT,
    )


def _cause(errors: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the first `MeshswarmError` in the group, however deep, or else the group itself."""
    ours = errors.subgroup(MeshswarmError)
    found: BaseException = errors if ours is None else ours
    while ours is not None and isinstance(found, BaseExceptionGroup):
        found = found.exceptions[0]
    return found
