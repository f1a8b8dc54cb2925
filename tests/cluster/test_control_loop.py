"""Long passes of the control loop stay off the event loop."""

from meshswarm.cluster import control_loop
from meshswarm.cluster.control_loop import is_light
from tests.support.builders import node, service, task, view

N1, WEB = node("n1"), service("web", replicas=4)


def test_passes_are_light_up_to_a_number_of_tasks(monkeypatch) -> None:
    monkeypatch.setattr(control_loop, "MAX_LIGHT", 2)
    rows = [task(WEB, slot, N1) for slot in (1, 2, 3)]
    assert is_light(view([N1], [WEB], rows[:2]))
    assert not is_light(view([N1], [WEB], rows))
