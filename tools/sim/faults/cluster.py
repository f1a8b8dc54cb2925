"""Faults made by operators and tasks: leadership transfers, tasks that exit."""

from collections.abc import Callable
from functools import partial

from meshswarm.agent.task_record import Exit, HeldState
from meshswarm.errors import Unavailable
from meshswarm.forecast.hosts import Host
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.task import Health, Reason
from tools.sim.faults.context import FaultContext
from tools.sim.process import Process

RETURN_SHARE = 0.5
"""The share of transfers after which the old leader soon gets leadership back, as in a rolling
restart."""


def hand_over(context: FaultContext) -> str:
    """Let the leader transfer leadership to another manager, and sometimes back soon after."""
    leader, target = context.leader(), NodeId(context.rng.choice(context.world.shape.manager_ids))
    if leader is None:
        return ""
    _hand_to(target, leader)
    if context.rng.random() < RETURN_SHARE:
        context.loop.after(context.rng.randrange(20, 400), partial(_hand_back, context, leader.id))
    return f"from {leader.id} to {target}"


def _hand_back(context: FaultContext, to: NodeId) -> None:
    leader = context.leader()
    if leader is not None:
        context.world.trace.log("return", f"from {leader.id} to {to}")
        _hand_to(to, leader)


def _hand_to(target: NodeId, leader: Process) -> None:
    leader.carry_out(partial(_try, partial(leader.driver.transfer_leadership, target)))


def _try(work: Callable[[], None]) -> None:
    """Do `work`, which the manager may refuse."""
    try:
        work()
    except Unavailable:
        return


# --- what runs --------------------------------------------------------------------------------


def task_ends(context: FaultContext) -> str:
    """Let a task exit by itself."""
    code = context.rng.choice((0, 1, 137))
    return _to_a_task(context, "ends", lambda host, task: host.runtime.end(task, Exit(code=code)))


def task_vanishes(context: FaultContext) -> str:
    """Remove a container without telling the agent."""
    return _to_a_task(context, "is removed", lambda host, task: host.runtime.lose(task))


def unready(context: FaultContext) -> str:
    """Let a task's readiness probe fail for a while. The task must not be replaced for that."""
    return _to_a_task(context, "is not ready", partial(_feel_unready, context))


def _feel_unready(context: FaultContext, host: Host, task: TaskId) -> None:
    host.runtime.feel(task, Health.NOT_READY, "not now")
    context.later(partial(_feel_ready, host, task))


def _feel_ready(host: Host, task: TaskId) -> None:
    held = host.runtime.board.look(task)
    if held is not None and held.state is HeldState.RUNNING:
        host.runtime.feel(task, Health.NONE)


def stubborn(context: FaultContext) -> str:
    """Let a task ignore its stop signal."""
    return _to_a_task(context, "ignores its stop signal", _make_stubborn)


def _make_stubborn(host: Host, task: TaskId) -> None:
    host.runtime.stubborn.add(task)


def _to_a_task(context: FaultContext, text: str, happen: Callable[[Host, TaskId], None]) -> str:
    running = [(host, task) for host in context.world.hosts.values() for task in host.running()]
    if not running:
        return ""
    host, task = context.rng.choice(running)
    happen(host, task)
    return f"{task} on {host.id} {text}"


def runtime_fails(context: FaultContext) -> str:
    """Let one operation of a runtime fail a few times."""
    host = context.pick_host()
    verb = context.rng.choice(("prepare", "start", "stop", "remove"))
    reason = context.rng.choice((Reason.RUNTIME_UNAVAILABLE, Reason.START_FAILED))
    host.runtime.fail(verb, reason, times=context.rng.randrange(1, 4))
    return f"{verb} on {host.id}: {reason.value}"
