"""A manager in the test's process that follows a real git server. There are no agents."""

import asyncio
from contextlib import asynccontextmanager

from meshswarm.features.git.leader.children import Children
from meshswarm.features.git.leader.poller import GitKeeper
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.git import Folder, SourceSpec
from meshswarm.store.topics.git import PutSource, SyncSource
from tests.support.git_server import git_server
from tests.support.managers import OPS_PEER, managers, until


def idle_stack(version: int = 1, more: str = "") -> str:
    """A Compose file that needs no node."""
    return f"services:\n  web: {{image: 'app:{version}', pull_policy: never, scale: 0, {more}}}\n"


def source_spec(*stacks, url="http://127.0.0.1/repo.git", **fields):
    """The source `repo`, with a folder for each stack, and rights for them and their processes."""
    folders = tuple(Folder(stack=name, path=name) for name in stacks)
    access = Access(role=AccessRole.DEPLOY, stacks=stacks, powers=("process",))
    return SourceSpec(
        **{"name": "repo", "url": url, "folders": folders, "access": access, **fields}
    )


class Following:
    def __init__(self, cluster, server, cache, children):
        self.cluster, self.server, self.cache, self.children = cluster, server, cache, children
        self.manager = cluster.members[0]

    @property
    def view(self):
        return self.manager.manager_node.driver.feed.view

    @property
    def source(self):
        return self.view.git_sources["repo"]

    def row(self, stack="shop"):
        return self.view.git_stacks[stack]

    async def add(self, *stacks, **fields):
        spec = source_spec(*stacks, **{"url": self.server.url(), **fields})
        await self.settled(PutSource(spec=spec))

    async def push(self, files, **options):
        commit_id = self.server.commit(files, **options)
        await self.settled()
        return commit_id

    async def settled(self, command=None):
        """Propose the command, by default a sync, and wait for the poll and all outcomes."""
        await self.manager.manager_node.proposals.propose(command or SyncSource(name="repo"))
        await self.manager.read()
        await until(lambda: self.source.answered == self.source.asked)
        if not self.source.trouble:
            await until(lambda: not any(r.outcome.is_open for r in self.view.git_stacks.values()))


@asynccontextmanager
async def following(tmp_path, clients=(OPS_PEER,)):
    """Yield a `Following` without a source. Its `cluster.command` runs the command line."""
    with git_server(tmp_path) as server:
        async with managers(tmp_path, 1, clients=clients) as cluster, asyncio.TaskGroup() as tasks:
            leader = await cluster.leads()
            node, cache = leader.manager_node, tmp_path / "git-cache"
            children = Children(node, leader.endpoint)
            keeper = tasks.create_task(GitKeeper(node, children, cache).run())
            yield Following(cluster, server, cache, children)
            keeper.cancel()
