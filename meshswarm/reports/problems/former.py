"""Offer the single reports of release 0.5, as parts of the list of problems."""

from collections.abc import Iterator, Sequence

from meshswarm.control.services.crash_loops import is_looping
from meshswarm.control.services.slots import Slot, slots_of
from meshswarm.model.node import Node
from meshswarm.model.service import Service
from meshswarm.model.task import Task
from meshswarm.reports.problems.codes import Code
from meshswarm.reports.problems.listing import problems_of
from meshswarm.reports.problems.measures import START
from meshswarm.reports.problems.nodes import of_nodes
from meshswarm.reports.why import concerning
from meshswarm.store.view import View, build_view


def sick_nodes(view: View) -> list[Node]:
    """Return the nodes that are unhealthy."""
    return [node for node in view.sorted_nodes() if sick_sentence(node)]


def sick_sentence(node: Node) -> str:
    """Return why the node is unhealthy; else ""."""
    return next(_of_node(node, Code.NODE_UNHEALTHY), "")


def memory_sentence(node: Node) -> str:
    """Return that the node's host has recently run out of memory; else ""."""
    return next(_of_node(node, Code.HOST_OUT_OF_MEMORY), "")


def _of_node(node: Node, code: Code) -> Iterator[str]:
    return (x.text for x in of_nodes(build_view(View(), nodes=[node]), START) if x.code is code)


def tell_sick_nodes(view: View, service: Service) -> list[str]:
    """Return a sentence for each unhealthy node that concerns the service."""
    return _of_service(view, service, Code.NODE_UNHEALTHY)


def tell_low_disks(view: View, service: Service) -> list[str]:
    """Return a sentence for each node with a low disk that concerns the service."""
    return _of_service(view, service, Code.DISK_LOW)


def _of_service(view: View, service: Service, code: Code) -> list[str]:
    found = concerning(view, service, problems_of(view, service, view.clock_ms))
    return [str(one) for one in found if one.code is code]


def crashing_slots(service: Service, tasks: Sequence[Task], now_ms: int) -> list[Slot]:
    """Return the slots that are in a crash loop."""
    return [slot for slot in slots_of(tasks) if is_looping(service, slot, now_ms)]
