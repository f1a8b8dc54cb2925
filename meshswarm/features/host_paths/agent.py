"""Look at paths of this host. The answer reveals neither names nor contents of files."""

import os
import stat
from pathlib import Path

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.cluster.agents.node_method import NodeMethod
from meshswarm.errors import Denied, Invalid, Unavailable
from meshswarm.formats import codec
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import serve_call
from meshswarm.mesh.requests import Reply, Request
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.host_data import LOOK_METHOD, Content, PathLook, is_path

MAX_PATHS = 10_000


def serve_paths(endpoint: Endpoint, *, is_forbidden: bool) -> None:
    """Answer for this host's paths, unless its settings forbid mounting them."""
    calls = Calls("paths", 2)  # a look at a dead network mount may never return

    async def look(request: Request) -> Reply:
        paths: list[str] = codec.structure(request.body, list[str])
        if is_forbidden:
            raise Denied("this node forbids mounts of its paths")
        if len(paths) > MAX_PATHS or not all(is_path(path) and "\0" not in path for path in paths):
            raise Invalid(f"the paths must be absolute, and at most {MAX_PATHS:,}")
        found = await calls.run(lambda: [look_at(Path(path)) for path in paths])
        return Reply([codec.unstructure(path_look) for path_look in found])

    serve_call(endpoint, LOOK_METHOD, look)


def look_at(path: Path) -> PathLook:
    """Return what lies at the path. This blocks. Raises `Unavailable` if the disk fails."""
    try:
        found = path.stat()
        boot_id = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        identity = f"{boot_id}:{found.st_dev}:{found.st_ino}"
        return PathLook(content=_content(path, found), identity=identity)
    except FileNotFoundError, NotADirectoryError:
        return PathLook(content=Content.NOTHING)
    except OSError as error:
        raise Unavailable(f"cannot look at {path}: {error.strerror}") from error


def _content(path: Path, found: os.stat_result) -> Content:
    if stat.S_ISREG(found.st_mode):
        return Content.DATA if found.st_size else Content.EMPTY
    if not stat.S_ISDIR(found.st_mode):
        return Content.SPECIAL
    try:
        with os.scandir(path) as entries:
            has_data = any(entry.name != "lost+found" for entry in entries)
    except PermissionError:  # a database keeps its folder to itself
        return Content.DATA
    return Content.DATA if has_data else Content.EMPTY


# Clients that may deploy may ask what lies at a path of a node's host.
METHODS = {LOOK_METHOD: NodeMethod(need=Need(AccessRole.DEPLOY, "looking at paths of hosts"))}
