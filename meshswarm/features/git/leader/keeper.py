"""Run a poller for each git source while this manager leads."""

import asyncio
import logging
import shutil
from collections.abc import Container
from pathlib import Path

from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.features.git.leader.children import Children
from meshswarm.features.git.leader.poller import TABLES, Poller
from meshswarm.model.git import GitSource, SourceSpec
from meshswarm.store.lookups.git import is_followed
from meshswarm.store.view import Table

log = logging.getLogger("meshswarm.git")

RESTART_S = 15.0


class GitKeeper:
    """Starts and stops the pollers on the leader. `folder` has a cache for each source's id."""

    def __init__(self, manager: ManagerNode, children: Children, folder: Path) -> None:
        self._manager, self._children, self._folder = manager, children, folder.absolute()

    async def run(self) -> None:
        """Work until cancelled."""
        driver = self._manager.driver
        driver.on_role_change(lambda: driver.feed.wake(Table.GIT_SOURCES))
        running: dict[str, tuple[SourceSpec, asyncio.Task[None]]] = {}
        cached: set[str] | None = None
        with driver.feed.watching(TABLES) as watch:
            async with asyncio.TaskGroup() as group:
                while True:
                    view, _ = watch.take()
                    sources = {source.id: source for source in view.git_sources.values()}
                    due = {
                        key: source.spec
                        for key, source in sources.items()
                        if driver.core.leads and is_followed(view, source)
                    }
                    old = [key for key, (spec, _) in running.items() if due.get(key) != spec]
                    if ending := [task for key in old if (task := running.pop(key)[1]).cancel()]:
                        await asyncio.wait(ending)  # the next poller uses the same cache
                        continue
                    for key in due.keys() - running.keys():
                        task = group.create_task(self._follow(sources[key]), name="git source")
                        running[key] = (due[key], task)
                    if cached != sources.keys():
                        cached = set(sources)
                        await asyncio.to_thread(self._keep_only, cached)
                    await watch.wait()

    async def _follow(self, source: GitSource) -> None:
        while True:
            try:
                await Poller(self._manager, self._children, source, self._folder / source.id).run()
            except Exception:  # no repository may end one leader after the other
                log.exception("following git source %s has failed", source.name)
                await asyncio.sleep(RESTART_S)

    def _keep_only(self, ids: Container[str]) -> None:
        for cache in self._folder.glob("*"):
            if cache.name not in ids:
                shutil.rmtree(cache, ignore_errors=True)
