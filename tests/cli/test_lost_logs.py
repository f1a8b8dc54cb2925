"""`logs` reads a manager's copy when the task's own node cannot give its log."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.answers import TaskLines
from meshswarm.cli.main import main
from meshswarm.errors import Unavailable
from meshswarm.formats import codec
from meshswarm.mesh.requests import Chunk, Reply
from meshswarm.model.kept_logs import LIST_COPIES, KeptLine, LogCopy
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.model.task import TaskState
from meshswarm.store.commands import ForgetTask, SetNodeState
from meshswarm.store.topics.vitals import KeepLastWords
from tests.support.fake_cluster import FakeClient, cluster_of, stack, then, with_stack, with_task

AT = 1_700_000_000_000
DOWN = SetNodeState(node_id="idn1", state=NodeState.DOWN, message="silent")


class Cluster(FakeClient):
    """Has one failed task on n1, and copies of its log."""

    def __init__(self):
        view = with_stack(cluster_of("n1", "n2", "n3"), stack("shop", web=1))
        super().__init__(with_task(view, "shop_web", 1, "n1", TaskState.FAILED))
        (self.task,) = self.view.tasks.values()
        self.copies, self.is_broken = {}, False

    def copy(self, holder, lines, **more):
        row = LogCopy(task=self.task, kept_at_ms=AT, size_bytes=1, node_name="n1", **more)
        self.copies[f"id{holder}"] = evolve(row, until_ms=AT + len(lines)), tuple(lines)

    async def reach(self, node_id):
        row, lines = self.copies.get(node_id, (None, ()))

        async def call(method, body, *, timeout_s):
            is_meant = row and method == LIST_COPIES and any(map(row.is_meant_by, body["targets"]))
            return Reply(None, (codec.encode([row] if is_meant else [], list[LogCopy]),))

        async def chunks(tail):
            if self.is_broken:
                raise Unavailable("no session")
            wanted = TaskLines(stream="stdout", at_ms=AT, lines=lines[-(tail or 0) :])
            yield Chunk(codec.unstructure(wanted))

        @asynccontextmanager
        async def stream(method, body):
            yield chunks(body.get("tail"))

        return SimpleNamespace(call=call, stream=stream)


@pytest.fixture
def cluster():
    return Cluster()


@pytest.fixture
def logs(cluster, capsys):
    def run(*words):
        assert main(["logs", *(words or ["shop"])], cluster.connect) == 0
        out, err = capsys.readouterr()
        said = [line for line in err.splitlines() if "the lines of removed tasks" not in line]
        return out.replace("shop_web.1@n1 | ", "").split(), "\n".join(said)

    return run


def test_the_copy_that_reaches_furthest_is_read_and_its_end_is_named(cluster, logs):
    cluster.view = then(cluster.view, DOWN)
    cluster.copy("n2", "abc")
    cluster.copy("n3", "ab")
    said = (
        "warning: the log of shop_web.1@n1 may lack lines: its node is down, "
        "and its copy ends at 2023-11-14T22:13:20.003Z"
    )
    assert (["a", "b", "c"], said) == logs()
    assert (["c"], said) == logs("shop", "--tail", "1")
    assert (["b"], said) == logs("shop", "--grep", "b")


def test_a_node_that_is_not_yet_called_down_is_replaced_too(cluster, logs):
    cluster.copy("n2", "ab", is_finished=True)
    assert (["a", "b"], "") == logs() == logs("shop", "--tail", "5")


def test_a_node_that_is_back_gives_its_own_log_unless_it_has_lost_lines(cluster, logs):
    cluster.written[cluster.task.id] = [TaskLines(stream="stdout", at_ms=AT, lines=("own",))]
    cluster.copy("n2", "ab", is_finished=True)
    assert (["own"], "") == logs()
    cluster.copy("n2", "ab", is_finished=True, is_ahead=True)
    lines, said = logs()
    assert (["a", "b"], True) == (lines, "its node has lost its end" in said)


def test_a_forgotten_task_of_a_removed_node_keeps_its_lines_and_its_name(cluster, logs):
    view = then(cluster.view, ForgetTask(task_id=cluster.task.id))
    cluster.view = evolve(view, nodes=view.nodes.delete("idn1"))
    cluster.copy("n2", "ab", is_finished=True, gap="it was too fast")
    said = "warning: the log of shop_web.1@n1 may lack lines: it was too fast"
    assert (["a", "b"], said) == logs()


def test_last_words_continue_a_copy_and_replace_one_that_cannot_be_read(cluster, logs):
    words = (KeptLine(text="b", at_ms=AT + 2), KeptLine(text="dead", at_ms=AT + 9))
    cluster.view = then(cluster.view, KeepLastWords(task_id=cluster.task.id, lines=words), DOWN)
    cluster.copy("n2", "ab")
    assert ["a", "b", "dead"] == logs()[0]
    cluster.is_broken = True
    lines, said = logs()
    assert (["b", "dead"], True) == (lines, "its copy cannot be read: no session" in said)


def test_a_worker_is_not_asked_for_the_logs_of_others(cluster, logs):
    view = then(cluster.view, DOWN)
    worker = evolve(view.nodes["idn2"], role=NodeRole.WORKER)
    cluster.view = evolve(view, nodes=view.nodes.set("idn2", worker))
    cluster.copy("n2", ["forged"])
    assert ([], "warning: no log of shop_web.1@n1: its node is down") == logs()
