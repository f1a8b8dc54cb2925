"""Provide the fence of a real host: keep its watchdog running, and pass deadlines to it."""

import asyncio
import errno
import json
import logging
import os
import subprocess
import sys
import threading
from collections.abc import Collection, Mapping, Sequence
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import Any

from attrs import asdict

from meshswarm.agent.fence.interface import Leased
from meshswarm.agent.fence.kernel import KernelFence, StartFence
from meshswarm.agent.fence.watchdog import Order
from meshswarm.agent.network import programs
from meshswarm.agent.network.netserver.directory import Directory
from meshswarm.agent.network.netserver_client import SCOPED, start_apart
from meshswarm.agent.network.programs import Nftables
from meshswarm.agent.runtimes.process.runtime import root_of
from meshswarm.agent.runtimes.process.task_dir import TaskDir
from meshswarm.agent.runtimes.procfs import boot_id, boot_ms, signal_number
from meshswarm.ids import TaskId
from meshswarm.model.host_data import is_sandboxed
from meshswarm.model.network import NetworkMode
from meshswarm.model.service import RuntimeKind, TaskSpec

log = logging.getLogger(__name__)

PROGRAM = "meshswarm.agent.fence.watchdog"

ANSWER_S = 1.0
"""How long to wait for an answer. A watchdog that misses two answers in a row is replaced."""

START_S = 30.0
"""How long to wait for the first answer of a new watchdog, which has to find all tasks."""


class HostFence:
    """The agent's handle of the watchdog. `engine` is the address of the node's engine, and
    `permits` is the folder with the start permits of its containers."""

    def __init__(self, data_dir: Path, engine: str, permits: Path | None = None) -> None:
        self._permits = permits and permits.absolute()
        self._directory, self._tasks_root = Directory(data_dir, "watchdog"), root_of(data_dir)
        self._markers = self._directory.path / "cut"
        self._is_remote = engine.startswith(("tcp:", "ssh:", "http"))
        self._given: dict[TaskId, Order] = {}
        """The last order for each task that the watchdog has confirmed."""
        self._cut: set[TaskId] = set()
        self._replacing = threading.Lock()

    def obstacle(self, spec: TaskSpec) -> str:
        """Return why the traffic of such a task cannot be stopped on this host; "" if it can."""
        is_on_host = any(use.external and use.name == "host" for use in spec.networks)
        if (
            is_on_host
            or spec.runtime is RuntimeKind.PROCESS
            or spec.network_mode is NetworkMode.HOST
        ):
            return "it shares the network of its host"
        if is_sandboxed(spec):
            return "its `runtime` has a kernel of its own"
        if self._is_remote:
            return "its engine is remote; set `agent.docker_host` to the host's own"
        return _missing_on_host()

    def has_cut(self, task_id: TaskId) -> bool:
        """Return whether the task's deadline passed before it ended or was released."""
        return task_id in self._cut or os.path.exists(f"{self._markers}/{task_id}")

    async def prepare(self) -> None:
        """Start the watchdog unless it runs. On a busy host, that takes seconds."""
        if self._directory.running_release() is None:
            try:
                await self._ask(b'{"tasks": {}, "released": []}\n', is_needed=True)
            except (OSError, subprocess.SubprocessError) as error:
                log.warning("the watchdog does not start: %r", error)

    async def hold(
        self, tasks: Sequence[Leased], released: Collection[TaskId]
    ) -> Mapping[TaskId, str]:
        """Put these deadlines in force, as `Fence.hold` says. Raises `OSError`."""
        orders = {leased.task_id: order for leased in tasks if (order := self._order_of(leased))}
        # A new watchdog must find the rules of a released task before it can remove them.
        named = {key: self._given[key] for key in released if key in self._given} | orders
        values = {key: asdict(order, recurse=False) for key, order in named.items()}
        request = json.dumps({"tasks": values, "released": list(released)}).encode() + b"\n"
        has_rules = any(StartFence(self._markers / key).may_exist for key in released)
        try:
            answer = await self._ask(request, is_needed=bool(named) or has_rules)
        except (OSError, subprocess.SubprocessError) as error:
            self._cut |= {key for key, order in self._given.items() if order.until_ms <= boot_ms()}
            message = f"the watchdog does not work: {str(error) or 'it does not answer'}"
            raise OSError(errno.ECHILD, f"{message}; see {self._directory.log}") from error
        self._given = {
            key: order for key, order in (self._given | orders).items() if key not in released
        }
        self._cut = self._cut.union(answer.get("cut", ())).difference(released)
        return dict(answer.get("obstacles", {}))

    def _order_of(self, task: Leased) -> Order | None:
        """Return the task for the watchdog; None if it is a process that does not exist."""
        process = None
        if task.runtime is RuntimeKind.PROCESS:
            process = self._given[task.task_id].process if task.task_id in self._given else None
            if process is None:
                life = TaskDir(self._tasks_root, task.task_id).life()
                if life.task is None or life.boot_id != boot_id():
                    return None
                process = life.task.pid, life.task.start
        return Order(
            until_ms=task.until_ms,
            lease_ms=task.lease_ms,
            grace_ms=round(1_000 * task.grace_s),
            stop_signal=signal_number(task.stop_signal),
            container="" if process else task.runtime_id,
            process=process,
            is_starting=task.is_starting and not process,
            can_be_cut=task.can_be_cut and not process,
            must_be_cut=task.must_be_cut,
            addresses=task.addresses,
            held_until_ms=task.held_until_ms,
            companions=task.companions,
            permit=str(self._permits / task.task_id) if self._permits and not process else "",
        )

    async def _ask(self, request: bytes, *, is_needed: bool) -> dict[str, Any]:
        for _ in range(2):  # a timeout may also mean that this process was paused
            try:
                return await self._call(request, ANSWER_S)
            except FileNotFoundError, ConnectionRefusedError:
                if not is_needed:
                    return {}
                break
            except (ConnectionError, TimeoutError) as error:
                log.warning("the watchdog does not answer: %r", error)
        await asyncio.to_thread(self._replace)
        return await self._call(request, START_S)

    async def _call(self, request: bytes, timeout_s: float) -> dict[str, Any]:
        loop, received = asyncio.get_running_loop(), b""
        with self._directory.connect() as connection:
            async with asyncio.timeout(timeout_s):
                await loop.sock_sendall(connection, request)
                while not received.endswith(b"\n"):
                    if not (piece := await loop.sock_recv(connection, 65_536)):
                        raise ConnectionResetError("it has ended")
                    received += piece
        return dict(json.loads(received))

    def _replace(self) -> None:
        with self._replacing:
            self._directory.kill()
            with self._directory.listen() as listener:
                self._markers.mkdir(exist_ok=True)
                arguments = (str(self._markers), str(listener.fileno()))
                scoped = (*SCOPED, "--description=watchdog of a meshswarm node")
                command = [sys.executable, "-P", "-m", PROGRAM, *arguments]
                start_apart(command, [listener.fileno()], self._directory, scoped)


@cache
def _missing_on_host() -> str:
    """Return what this host lacks for a fence in the kernel, after a trial in a new namespace."""
    if os.geteuid() != 0:
        return "its node does not run as root"
    try:
        with closing(programs.inside(None, Nftables)) as nftables:
            KernelFence("trial", nftables.run, lambda: 0).follow(1_000)
    except OSError as error:
        return f"nftables does not work ({error}); `apt install nftables`, and restart the node"
    return ""
