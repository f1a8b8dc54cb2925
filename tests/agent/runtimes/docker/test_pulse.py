"""An engine is unhealthy once its silence has lasted, and its containers are watched without it."""

import asyncio
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from meshswarm.agent.host_facts import describe
from meshswarm.agent.runtimes.docker.engine.streams import KEPT_EVENTS, was_stopped
from meshswarm.agent.runtimes.docker.watch import CRASHING, SILENT, UNHEALTHY_TICKS, Pulse
from meshswarm.agent.runtimes.interface import Board, RuntimeFailure
from meshswarm.agent.task_record import Held, HeldState
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import Fencing, Reason

RUNNING = Held(
    task_id="t", service_id="s", slot=1, fencing=Fencing(), runtime=RuntimeKind.DOCKER,
    runtime_id="c", state=HeldState.RUNNING,
)  # fmt: skip


def judged(*, silent_ticks=0, restarts=0, restores_live=False, is_alive=True):
    board = Board()
    board.sees_tasks = True
    board.put(RUNNING)
    board.note_silence("away" if silent_ticks else "")
    pulse = Pulse(SimpleNamespace(restores_live=restores_live), board)
    pulse._asked_at, pulse._tick = 0, silent_ticks
    for _ in range(restarts):
        pulse.note_restart()

    async def find(_):
        return {"c": ["a process"] * is_alive}

    pulse._find = find
    asyncio.run(pulse._judge())
    return board.condition, board.look("t").state


@pytest.mark.parametrize(
    ("case", "condition", "state"),
    [
        ({"silent_ticks": 7, "is_alive": False}, None, HeldState.RUNNING),
        ({"silent_ticks": UNHEALTHY_TICKS, "is_alive": False}, SILENT, HeldState.EXITED),
        ({"silent_ticks": UNHEALTHY_TICKS}, SILENT, HeldState.RUNNING),
        ({"silent_ticks": 999, "restores_live": True}, None, HeldState.RUNNING),
        ({"silent_ticks": 999, "restores_live": True, "is_alive": False}, SILENT, HeldState.EXITED),
        ({"restarts": 2}, None, HeldState.RUNNING),
        ({"restarts": 3}, CRASHING, HeldState.RUNNING),
    ],
)
def test_the_verdict_on_an_engine(case, condition, state):
    assert (condition, state) == judged(**case)


LATE, REFUSED = TimeoutError(), RuntimeFailure(Reason.RUNTIME_UNAVAILABLE, "it restarts")


@pytest.mark.parametrize(
    ("answers", "silent_ticks", "offered"),
    [
        (["28", LATE, "28", REFUSED], 0, [True, True, True, True]),
        (["28", LATE, LATE, "28"], 0, [True, True, False, True]),
        (["28", REFUSED], UNHEALTHY_TICKS, [True, False]),
        ([LATE], 0, [False]),
    ],
)
async def test_one_missed_question_does_not_withdraw_the_runtime(answers, silent_ticks, offered):
    pulse = Pulse(SimpleNamespace(version=None), Board())
    pulse._asked_at, pulse._tick = 0, silent_ticks
    version = partial(pulse.version, SimpleNamespace(run=AsyncMock(side_effect=answers)), 5)
    runtime = SimpleNamespace(kind=RuntimeKind.DOCKER, version=version)
    assert offered == [bool((await describe([runtime], ())).runtimes) for _ in answers]


def test_an_end_that_the_engine_has_long_forgotten_was_not_chosen():
    others = [{"Action": "exec_die", "Actor": {"ID": "other"}}] * KEPT_EVENTS
    assert [False, True] == [was_stopped(others, "c", "SIGTERM", ago_s) for ago_s in (1, 600)]
