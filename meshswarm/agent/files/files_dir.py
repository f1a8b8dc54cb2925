"""Find the directory in memory where a node keeps the configs and secrets of its tasks."""

import contextlib
import os
import shutil
import stat
from collections.abc import Iterator
from pathlib import Path

from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import Reason

IN_MEMORY = ("tmpfs", "ramfs")
"""File systems that never write to a disk, except for swap."""

USE_TMPFS = "in node.toml, set [agent] files_dir to a directory on a tmpfs, and restart the node"


class FilesRoot:
    """The directories for the files of this node's tasks."""

    def __init__(self, home: Path, node_id: NodeId) -> None:
        self._home = home
        self._node = home / node_id

    def of(self, kind: RuntimeKind, task_id: TaskId) -> Path:
        """Return a task's own directory. It is created with the task's first file."""
        return self._node / kind.value / task_id

    def files(self, kind: RuntimeKind, task_id: TaskId) -> Path:
        """Return the directory of a task's files."""
        return self.of(kind, task_id) / "files"

    @property
    def permits(self) -> Path:
        """Return the directory with a link for each container that may start (`start_permits`)."""
        return self._node / "may-start"

    @property
    def post_starts(self) -> Path:
        """Return the directory with the progress of `post_start` commands (`HookProgress`)."""
        return self._node / "post-start"

    @property
    def time_zone(self) -> Path:
        """Return the substitute for a missing /etc/timezone (see `host_files`)."""
        return self._node / "timezone"

    @property
    def state_key(self) -> Path:
        """Return the file for the key that opens a locked agent's data keys (`state_keys`)."""
        return self._node / "state-key"

    def make(self) -> None:
        """Create the directories above those of the tasks; raise `RuntimeFailure` if that is
        impossible."""
        with disk_failures():
            self._home.mkdir(mode=0o711, parents=True, exist_ok=True)
            found = self._home.lstat()
            if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid():
                raise RuntimeFailure(Reason.MOUNT_FAILED, f"{self._home} belongs to somebody else")
            if (where := file_system_of(self._home)) not in IN_MEMORY:
                message = (
                    f"configs, secrets and a project's files are kept in memory, and {self._home} "
                    f"is on {where}: {USE_TMPFS}"
                )
                raise RuntimeFailure(Reason.MOUNT_FAILED, message)
            self._node.mkdir(mode=0o711, exist_ok=True)
            # In a container the files are for whoever runs there; on the host nobody else may read
            # them.
            (self._node / RuntimeKind.DOCKER.value).mkdir(mode=0o700, exist_ok=True)
            (self._node / RuntimeKind.PROCESS.value).mkdir(mode=0o711, exist_ok=True)
            self.permits.mkdir(mode=0o700, exist_ok=True)
            self.post_starts.mkdir(mode=0o700, exist_ok=True)

    def obstacle(self) -> str:
        """Try to create the directories. Return why that fails, or "" if it works."""
        try:
            self.make()
        except RuntimeFailure as failure:
            return failure.message
        return ""

    def forget(self) -> None:
        """Remove the files of all tasks, as if the host had been lost."""
        shutil.rmtree(self._node, ignore_errors=True)

    def task_ids(self) -> Iterator[tuple[RuntimeKind, TaskId]]:
        """Yield the tasks that have a directory."""
        for kind in RuntimeKind:
            with contextlib.suppress(FileNotFoundError):
                for path in sorted((self._node / kind.value).iterdir()):
                    yield kind, TaskId(path.name)


def home_of(files_dir: str) -> Path:
    """Return where files are kept: the setting, or else a directory on one of the host's usual
    tmpfs."""
    if files_dir:
        return Path(files_dir)
    if os.geteuid() == 0 and file_system_of(Path("/run")) in IN_MEMORY:
        return Path("/run/meshswarm")
    runtime = os.environ.get("XDG_RUNTIME_DIR")
    if os.geteuid() != 0 and runtime and file_system_of(Path(runtime)) in IN_MEMORY:
        return Path(runtime) / "meshswarm"
    return Path(f"/dev/shm/meshswarm-{os.geteuid()}")


def file_system_of(path: Path) -> str:
    """Return the type of the path's file system, by the kernel's name."""
    while path != path.parent and not os.access(path, os.F_OK):
        path = path.parent
    real, best, kind = path.resolve(), Path("/"), "unknown"
    for line in Path("/proc/self/mountinfo").read_text(errors="replace").splitlines():
        fields, _, rest = line.partition(" - ")
        point = Path(fields.split()[4].replace("\\040", " "))
        if real.is_relative_to(point) and len(point.parts) >= len(best.parts):
            best, kind = point, rest.split()[0]
    return kind


@contextlib.contextmanager
def disk_failures() -> Iterator[None]:
    """Turn errors of the file system into `RuntimeFailure`."""
    try:
        yield
    except OSError as error:
        message = f"its files cannot be placed: {error.strerror} ({error.filename or 'in memory'})"
        raise RuntimeFailure(Reason.MOUNT_FAILED, message) from error
