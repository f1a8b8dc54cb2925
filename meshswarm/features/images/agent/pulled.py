"""Remove the images that this node has pulled by digest, once the cluster has long not needed them.

The file `HEX` has the name under which an image was pulled. Its time says when the image was last
needed. An image that has a tag is somebody else's too, so it stays.
"""

import logging
import os
import time
from collections.abc import Collection
from pathlib import Path

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.images.image_engine import ImageEngine
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.features.images.agent.cluster_calls import ClusterCalls
from meshswarm.model.image import DIGEST

log = logging.getLogger(__name__)

UNUSED_DAYS = 7
"""How long an image stays after the last service, job or kept revision has stopped naming it."""


class PulledImages:
    """The images that this node has pulled into its engine. `folder` has a file for each."""

    def __init__(self, engine: ImageEngine, cluster: ClusterCalls, folder: Path) -> None:
        self._engine, self._cluster, self._folder = engine, cluster, folder
        self._notes, self._removals = Calls("pulled images", 1), Calls("image expiry", 1)

    async def note(self, name: str) -> None:
        """Remember that this node pulls the image `REPOSITORY@DIGEST`."""

        def write(digest: str) -> None:
            self._folder.mkdir(parents=True, exist_ok=True)
            (self._folder / digest.removeprefix("sha256:")).write_text(name)

        if DIGEST.fullmatch(digest := name.partition("@")[2]):
            try:
                await self._notes.run(write, digest)
            except OSError as error:  # the task needs the image all the same
                log.warning("only `prune` will remove image=%s: %s", name, error)

    async def expire(self) -> None:
        """Ask a manager which images are needed, and remove those that have expired."""
        files = await self._notes.run(lambda: list(self._folder.glob("?" * 64)))
        if held := {f"sha256:{file.name}": file for file in files}:
            unneeded = (await self._cluster.duties(list(held))).obsolete
            await self._removals.run(self._expire, files, {held[digest] for digest in unneeded})

    def _expire(self, files: Collection[Path], unneeded: Collection[Path]) -> None:
        oldest_ns = time.time_ns() - UNUSED_DAYS * 86_400 * 10**9
        for file in files:
            if file not in unneeded:
                os.utime(file)
            elif file.stat().st_mtime_ns < oldest_ns:
                try:
                    self._remove(file)
                except RuntimeFailure as failure:
                    log.warning("cannot remove image=%s: %s", file.name, failure.message)

    def _remove(self, file: Path) -> None:
        name = file.read_text(errors="replace")
        is_complete = name.endswith(file.name)  # a power cut may have emptied the file
        found = self._engine.inspect(name) if is_complete else None
        # A containerd store lists names with a digest among the tags.
        if found is not None and all("@" in name for name in found.names):
            if found.id in self._engine.used_ids():
                return
            log.info("removing the unused image=%s", name)
            self._engine.untag(name)
        file.unlink()
