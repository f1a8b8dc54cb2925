"""Run an action in a child process that acts as the caller.

So no Compose file or simulation can hold up or end the manager.
"""

import sys
from collections import Counter
from collections.abc import Mapping
from typing import Any
from weakref import WeakKeyDictionary

from meshswarm.actions.events import Level, Notice
from meshswarm.api.backend import Backend
from meshswarm.cluster.outbound.children import Acting, Take, Work, run_work
from meshswarm.errors import Unavailable
from meshswarm.mesh.peers import Peer

MAX_AT_ONCE = 3
"""The number of children for each kind of work, so that no forecast keeps a button waiting."""


PROGRAM = (sys.executable, "-P", "-m", "meshswarm.children.dashboard")

COMMAND = Work("command", "command", 60)
WHAT_IF = Work("what-if", "forecast", 180)
VERDICTS = Work("verdicts", "verdict", 60)
PLAN = Work("plan", "plan", 180)
LOG_SEARCH = Work("logs", "log request", 60)
DEPLOY = Work("deploy", "deploy", 720)  # a rehearsal and the rollout may take five minutes each

_running: WeakKeyDictionary[Backend, Counter[Work]] = WeakKeyDictionary()


async def run_child(
    backend: Backend, caller: Peer, work: Work, order: Mapping[str, object], take: Take
) -> None:
    """Have a child do the work, and hand each result to `take`. Cancelling kills the child.

    The value of the kind `notice` is a `Notice`.
    Raises the child's refusal, or `Unavailable` if the work is beyond a limit.
    """
    running = _running.setdefault(backend, Counter())
    if running[work] >= MAX_AT_ONCE:
        raise Unavailable(
            f"{backend.settings.node.name} is busy with {MAX_AT_ONCE} other {work.noun}s",
            hint="try again in a moment",
        )

    async def taken(kind: str, value: Any) -> None:
        await take(kind, Notice(Level(value[0]), value[1]) if kind == "notice" else value)

    manager = (backend.settings.me.name, backend.settings.me.public_key)
    running[work] += 1
    try:
        await run_work(PROGRAM, work, order, taken, Acting(backend.endpoint, manager, caller))
    except TimeoutError:
        raise Unavailable(
            f"the {work.noun} was ended after {work.seconds} s",
            hint="the command line has no such limit; `meshswarm cluster log` shows what changed",
        ) from None
    finally:
        running[work] -= 1
