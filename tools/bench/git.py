"""Measure the time from a push to the start of its rollout, beside a deploy by hand.

    python3 tools/run.py bench git [--stacks 1 50] [--runs 9]

Three nodes follow a repository over HTTP on loopback. Each commit changes one stack. The stacks
have no replicas, so the times have neither pulls nor builds.

webhook   seconds from the webhook until the cluster has the stack's new revision
by_hand   seconds for `git pull` and `meshswarm deploy --detach` of the same change
"""

import argparse
import asyncio
import json
import subprocess
import time
from contextlib import aclosing
from urllib.request import ProxyHandler, Request, build_opener

from meshswarm.store.view import Table
from tests.support.following import idle_stack
from tests.support.git_server import git_server
from tests.support.ports import free_port
from tools.bench.lab import PATIENCE_S, Lab, cluster, emit, spread


async def until_applied(lab: Lab, webhook: Request, commit_id: str) -> float:
    """Send the webhook, and return the seconds until the first stack has the commit."""
    async with lab.client() as client, aclosing(client.watch(Table.GIT_STACKS)) as views:
        view, began = await anext(views), time.monotonic()
        (await asyncio.to_thread(build_opener(ProxyHandler({})).open, webhook)).close()
        async with asyncio.timeout(PATIENCE_S):
            while view.git_stacks["s0"].applied.id != commit_id:
                view = await anext(views)
        return time.monotonic() - began


def measure(stacks: int, runs: int) -> None:
    """Print the figures for a repository with this number of stacks."""
    with cluster() as lab, git_server(lab.directory) as server:
        lab.dev("kill", "n3")
        with (lab.directory / "n3/node.toml").open("a") as settings:
            settings.write(f'\n[http]\nlisten = "127.0.0.1:{free_port()}"\n')
        lab.dev("start", "n3")
        server.commit({f"s{number}/compose.yml": idle_stack() for number in range(stacks)})
        paths = (f"--path=s{number}" for number in range(stacks))
        lab.run("git", "add", server.url(), "--poll=1d", "--allow=process", *paths)
        keys, copy = (
            json.loads(lab.run("git", "keys", "repo", "-o", "json")),
            lab.directory / "copy",
        )
        webhook = Request(
            keys["webhook_urls"][0], b"{}", {"X-Gitlab-Token": keys["webhook_secret"]}
        )
        subprocess.run(["git", "clone", "--quiet", server.url(), copy], check=True)
        pushed, by_hand = [], []
        for run in range(runs):
            commit_id = server.commit({"s0/compose.yml": idle_stack(run + 2)})
            pushed.append(asyncio.run(until_applied(lab, webhook, commit_id)))
            began = time.monotonic()
            subprocess.run(["git", "-C", copy, "pull", "--quiet"], check=True)
            lab.run("deploy", str(copy / "s0"), "--name=hand", "--detach")
            by_hand.append(time.monotonic() - began)
        emit("git", "webhook", stacks=stacks, **spread(pushed, "s"))
        emit("git", "by_hand", stacks=stacks, **spread(by_hand, "s"))


def main() -> None:
    """Measure each size."""
    parser = argparse.ArgumentParser(prog="bench git", description=__doc__)
    parser.add_argument("--stacks", type=int, nargs="+", default=[1, 50])
    parser.add_argument("--runs", type=int, default=9)
    options = parser.parse_args()
    for stacks in options.stacks:
        measure(stacks, options.runs)


if __name__ == "__main__":
    main()
