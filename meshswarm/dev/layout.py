"""The files of a dev cluster, all in one data directory.

client.toml client.key     how clients reach the cluster
supervisor.json            the process that runs the nodes; dev.lock is its claim
dashboard.port             the port on which the supervisor forwards the dashboard
dev.log                    the output of a detached supervisor
n1/ node.toml node.key     the first node, with the files that `config init` writes
    node.log process.json  its output, and its process while it runs
    state/                 its data directory
"""

import fcntl
import os
import random
import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from attrs import frozen

from meshswarm.contexts.files import (
    dev_chosen,
    dev_context,
    dev_contexts,
    dev_ended,
    dev_record,
    dev_supervisor,
)
from meshswarm.contexts.new_cluster import NewNode, write_cluster
from meshswarm.errors import Conflict, MeshswarmError, NotFound, Unavailable
from meshswarm.model.service import RuntimeKind

PORTS = range(20_000, 32_000)
"""The ports of the nodes, below those that Linux gives to outgoing connections."""


STARTS = "--- meshswarm dev starts this node ---"
"""The line in a node's log before the output of each new process."""


@frozen
class NodeFiles:
    """The files of one node."""

    folder: Path

    @property
    def name(self) -> str:
        """Return the node's name."""
        return self.folder.name

    @property
    def config(self) -> Path:
        """Return the file with the settings."""
        return self.folder / "node.toml"

    @property
    def log(self) -> Path:
        """Return the file with the output on stdout and stderr."""
        return self.folder / "node.log"

    @property
    def mark(self) -> Path:
        """Return the file that identifies the node's process."""
        return self.folder / "process.json"

    @property
    def request(self) -> Path:
        """Return the file that exists while somebody asks to start the node."""
        return self.folder / "start-requested"

    @property
    def state(self) -> Path:
        """Return the data directory."""
        return self.folder / "state"

    def pool_mark(self, pool: str) -> Path:
        """Return the file that exists if this pool has added the node."""
        return self.folder / f"{pool}.pool"

    def last_words(self, lines: int = 5) -> list[str]:
        """Return the last lines of the latest process's output.

        Python's frames of grouped errors are left out.
        """
        try:
            text = self.log.read_text(encoding="utf-8", errors="replace")
        except FileNotFoundError:
            return []
        latest = text.rpartition(f"{STARTS}\n")[2]
        words = (line.strip(" |+-^~") for line in latest.splitlines())
        return [line for line in words if line][-lines:]


@frozen
class Layout:
    """The data directory of a dev cluster."""

    root: Path

    @property
    def client(self) -> Path:
        """Return the file with the client context."""
        return self.root / "client.toml"

    @property
    def supervisor(self) -> Path:
        """Return the file that identifies the process that runs the nodes."""
        return dev_supervisor(self.root)

    @property
    def log(self) -> Path:
        """Return the file with the output of a detached supervisor."""
        return self.root / "dev.log"

    @property
    def dashboard_port(self) -> Path:
        """Return the file with the port of the dashboard, while the cluster runs."""
        return self.root / "dashboard.port"

    @property
    def exists(self) -> bool:
        """Return whether a cluster was created here. The client context is written last."""
        return self.client.exists()

    def nodes(self) -> list[NodeFiles]:
        """Return the nodes, sorted by name."""
        configs = sorted(self.root.glob("*/node.toml"), key=lambda path: _number(path.parent.name))
        return [NodeFiles(path.parent) for path in configs]

    def node(self, name: str) -> NodeFiles:
        """Return the node with that name; raises `NotFound`."""
        for node in self.nodes():
            if node.name == name:
                return node
        names = ", ".join(node.name for node in self.nodes())
        raise NotFound(f"there is no node {name!r} in this cluster; there are: {names}")


def _number(name: str) -> tuple[int, str]:
    return (len(name), name)


def default_root() -> Path:
    """Return the default data directory of a detached cluster."""
    data_home = os.environ.get("XDG_DATA_HOME") or Path.home() / ".local" / "share"
    return Path(data_home) / "meshswarm" / "dev"


def find(data_dir: Path | None) -> Layout:
    """Return the named cluster, or the one that runs on this host, or the default one.

    :raises NotFound: if there is no such cluster.
    """
    context = dev_context()
    root = data_dir or (context.parent if context is not None else default_root())
    layout = Layout(root.resolve())
    if not layout.exists:
        raise NotFound(
            "there is no dev cluster here", where=str(root), hint="meshswarm dev --detach"
        )
    return layout


def make(root: Path, *, nodes: int | None, with_docker: bool) -> Layout:
    """Return the cluster in that directory, and create it if it is missing.

    :raises Conflict: if the existing cluster has another number of nodes.
    """
    layout = Layout(root.resolve())
    if layout.exists:
        present = sum(not any(node.folder.glob("*.pool")) for node in layout.nodes())
        if nodes not in (None, present):
            raise Conflict(
                f"the cluster here has {present} nodes, not {nodes}",
                where=str(root),
                hint="leave --nodes out to resume it, or choose another --data-dir",
            )
        return layout
    docker = (RuntimeKind.DOCKER,) if with_docker else ()
    new = [
        NewNode(
            name=f"n{number}",
            address=f"127.0.0.1:{port}",
            config=layout.root / f"n{number}" / "node.toml",
            key=layout.root / f"n{number}" / "node.key",
            data_dir="state",
            runtimes=(RuntimeKind.PROCESS, *docker),
        )
        for number, port in enumerate(free_ports(nodes or 3), start=1)
    ]
    client_key = layout.root / "client.key"
    write_cluster(new, name="dev", client=layout.client, client_key=client_key, force=True)
    return layout


def free_ports(count: int) -> Sequence[int]:
    """Return `count` different ports that nobody listens on."""
    found: list[int] = []
    with ExitStack() as held:
        for port in random.sample(PORTS, len(PORTS)):
            probe = held.enter_context(socket.socket())
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
            found.append(port)
            if len(found) == count:
                return found
    raise MeshswarmError(f"fewer than {count} ports between {PORTS[0]} and {PORTS[-1]} are free")


@contextmanager
def claimed(layout: Layout) -> Iterator[None]:
    """Hold the sole right to run this cluster's nodes, until the block or the process ends.

    :raises Conflict: if another process has that right.
    :raises Unavailable: if the directory cannot be written.
    """
    try:
        opened = (layout.root / "dev.lock").open("a")
    except OSError as error:
        raise Unavailable(
            f"the data directory cannot be written: {error.strerror}",
            where=str(layout.root),
            hint="choose another one: meshswarm dev --data-dir PATH",
        ) from error
    with opened as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Conflict(
                "this cluster runs already",
                where=str(layout.root),
                hint=f"meshswarm dev status --data-dir {layout.root}",
            ) from None
        yield


def record(layout: Layout) -> None:
    """Make this cluster the default of commands on this host, in place of any other."""
    with _records() as contexts:
        contexts[:] = [*(each for each in contexts if each != layout.client), layout.client]
        dev_ended().unlink(missing_ok=True)
        dev_chosen().touch()


def forget(layout: Layout) -> None:
    """Remove the cluster from the record. The dev cluster before it becomes the default again."""
    with _records() as contexts:
        contexts[:] = [each for each in contexts if each != layout.client]
        if contexts:
            dev_ended().touch()


@contextmanager
def _records() -> Iterator[list[Path]]:
    """Yield the contexts of this host's dev clusters, oldest first, and save changes to them."""
    file = dev_record()
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        with file.with_suffix(".lock").open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            contexts = dev_contexts()
            yield contexts
            temporary = file.with_suffix(".new")
            temporary.write_text("".join(f"{context}\n" for context in contexts), encoding="utf-8")
            temporary.replace(file)
    except OSError as error:
        raise MeshswarmError(f"cannot write: {error.strerror}", where=str(file)) from error
