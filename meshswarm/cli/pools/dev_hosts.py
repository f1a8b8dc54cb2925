"""Provide nodes of a dev cluster: each is a folder, and a process under the supervisor."""

import fcntl
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from meshswarm.cli.dev import control
from meshswarm.cli.nodes.joining import PATIENCE_S, write_member
from meshswarm.cli.nodes.new_node import Place
from meshswarm.cli.pools.requests import Request
from meshswarm.cluster.members.join_token import token_in
from meshswarm.dev import layout as layouts
from meshswarm.dev.hosts import Remains
from meshswarm.dev.layout import Layout, NodeFiles
from meshswarm.errors import Conflict
from meshswarm.formats.pasted_line import JOIN_TOKEN, decode
from meshswarm.node import process_files as processes
from meshswarm.node.joining import ask_to_join, own_keys
from meshswarm.settings import load_settings


class DevHosts:
    """The nodes that pools have added to a dev cluster."""

    def __init__(self, data_dir: Path | None) -> None:
        self._data_dir = data_dir

    def add(self, request: Request) -> None:
        """Let a new node join, and start it. A repeated call finishes what is missing."""
        with self._locked(request) as layout:
            node = NodeFiles(layout.root / request.node)
            if not node.pool_mark(request.pool).exists():
                if node.folder.exists() and any(node.folder.iterdir()):
                    raise Conflict(f"{node.name} exists, and is not of the pool {request.pool}")
                node.folder.mkdir(exist_ok=True)
                node.pool_mark(request.pool).touch()
            if not node.state.exists():
                _join(node, request)
            if processes.noted(node.mark) is None:
                control.start(layout, node)

    def remove(self, request: Request) -> None:
        """End the node with its tasks, and delete its folder."""
        with self._locked(request) as layout:
            node = NodeFiles(layout.root / request.node)
            if not node.pool_mark(request.pool).exists():
                return
            if node.config.exists():
                with suppress(Conflict):  # a node ends by itself once it learns of its removal
                    control.aim(node)()
                Remains(node).end(remove=True)
                node.config.unlink()
            with suppress(FileNotFoundError):
                shutil.rmtree(node.state)
            node.mark.unlink(missing_ok=True)
            shutil.rmtree(node.folder)

    def names(self, request: Request) -> list[str]:
        """Return the names of the pool's nodes."""
        with self._locked(request) as layout:
            nodes = (NodeFiles(folder) for folder in layout.root.iterdir() if folder.is_dir())
            return [node.name for node in nodes if node.pool_mark(request.pool).exists()]

    @contextmanager
    def _locked(self, request: Request) -> Iterator[Layout]:
        """Yield the cluster to one call at a time. The call of a killed leader may still run."""
        layout = layouts.find(self._data_dir)
        with (layout.root / "provider.lock").open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if load_settings(layout.nodes()[0].config, {}).cluster.id != request.cluster:
                raise Conflict(f"{layout.root} has another cluster; name yours with --data-dir")
            yield layout


def _join(node: NodeFiles, request: Request) -> None:
    place = Place(name=node.name, config=node.config, data_dir="state", runtimes=request.runtimes)
    pair, address = own_keys(place.key), f"127.0.0.1:{layouts.free_ports(1)[0]}"
    token = token_in(decode(JOIN_TOKEN, request.token))
    answer = ask_to_join(token, pair, node.name, address, PATIENCE_S)
    node.config.unlink(missing_ok=True)
    write_member(place, pair.public, address, answer)
