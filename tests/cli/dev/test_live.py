"""The live view of a dev cluster: what is drawn, and that it fits."""

from pathlib import Path

import pytest
from attrs import evolve
from rich.console import Console

from meshswarm.actions.stacks.project import load_stack
from meshswarm.api.forwarding import link_at
from meshswarm.cli.dev import live
from meshswarm.cli.dev.live import Screen, example_of, try_next
from meshswarm.dev.layout import Layout
from meshswarm.ids import NodeId
from meshswarm.model.network import Port
from meshswarm.model.node import NodeState
from meshswarm.model.task import TaskState
from meshswarm.store.commands import ScaleService, SetNodeState
from tests.support.fake_cluster import cluster_of, stack, then, with_stack, with_task


@pytest.fixture
def screen(tmp_path: Path) -> Screen:
    """Three nodes, four services, one task, and more events than are ever shown."""
    screen = Screen(Layout(tmp_path), example_of(stack("shop", api=1)))
    view = with_stack(cluster_of("n1", "n2", "n3"), stack("shop", api=1, cart=2, pay=1, web=3))
    screen.view = with_task(view, "shop_web", 1, "n1", TaskState.RUNNING)
    screen.leader = "n1"
    for number in range(30):
        screen.tell(f"event {number}")
    return screen


def drawn(screen: Screen, height: int, width: int = 80) -> list[str]:
    console = Console(width=width, height=height, force_terminal=False)
    with console.capture() as capture:
        console.print(screen.picture(height))
    return capture.get().splitlines()


@pytest.mark.parametrize("height", [14, 18, 24, 30, 50])
def test_it_fits_and_the_latest_event_and_the_way_out_are_always_there(
    screen: Screen, height: int
) -> None:
    lines = drawn(screen, height)
    assert len(lines) <= height - 1, "the cursor's line is the terminal's"
    assert all(len(line) <= 80 for line in lines)
    text = "\n".join(lines)
    assert ("event 29" in text, "Ctrl-C" in text, "n3" in text) == (True, True, True)


def test_a_large_terminal_shows_what_to_try_on_a_service_that_is_there(screen: Screen) -> None:
    text = "\n".join(drawn(screen, 50))
    assert "service scale shop_api=5" in text
    assert [f"event {n}" in text for n in (21, 22, 29)] == [False, True, True]


@pytest.mark.parametrize("height", [16, 24, 50])
def test_ports_on_every_node_are_shown_as_addresses(
    screen: Screen, height: int, capsys: pytest.CaptureFixture[str]
) -> None:
    blog = stack("blog", db=1, own=1, web=1)
    ports = (
        Port(target=5432, published=5432, is_ingress=True),
        Port(target=80, published=81),
        Port(target=80, published=8080, is_ingress=True),
    )
    services = tuple(
        evolve(service, task=evolve(service.task, ports=(port,)))
        for service, port in zip(blog.services, ports, strict=True)
    )
    screen.view = with_stack(screen.view, evolve(blog, services=services))
    expected = ["blog_db is at 127.0.0.1:5432", "blog_web is at http://127.0.0.1:8080"]
    lines = drawn(screen, height)
    assert len(lines) < height
    assert expected == [line for line in lines if " is at " in line]
    screen.changed()
    screen.changed()
    assert expected == [line for line in capsys.readouterr().err.splitlines() if " is at " in line]


@pytest.mark.parametrize("height", [16, 24, 50])
def test_the_link_to_the_dashboard_is_shown_whole(screen: Screen, height: int) -> None:
    screen.entrances = [f"dashboard: {link_at(65535, 'x' * 22)}", "docker -H unix:///docker.sock"]
    lines = drawn(screen, height)
    assert len(lines) < height
    assert set(screen.entrances) <= set(lines)


def test_a_small_terminal_counts_the_services_that_it_leaves_out(screen: Screen) -> None:
    assert "and 2 more" in "\n".join(drawn(screen, 16))


def test_the_node_that_is_lost_is_suggested_and_all_commands_fit(
    screen: Screen, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshswarm.cli.dev.live.program", lambda: ".venv/bin/meshswarm")
    assert "dev start" not in "\n".join(drawn(screen, 50)), "none is lost"
    down = SetNodeState(node_id=NodeId("idn2"), state=NodeState.DOWN, message="silent")
    screen.view = then(screen.view, down)
    lines = drawn(screen, 50)
    assert [line for line in lines if "dev start n2" in line and "bring n2 back" in line]
    assert not [line for line in lines[1:] if "…" in line], "the title has a path of any length"


def test_with_long_names_a_command_comes_without_its_words(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshswarm.cli.dev.live.program", lambda: ".venv/bin/meshswarm")
    service = "a-stack-with-a-name_and-a-service-too"
    assert f".venv/bin/meshswarm logs {service} -f" in try_next(service)


def test_the_demo_offers_its_load_and_the_screen_tells_each_step(tmp_path: Path) -> None:
    demo = load_stack(Path(__file__).parents[3] / "config/demo/compose.yml", None).spec
    assert live.load_job_of(evolve(demo, jobs=())) is None
    screen = Screen(Layout(tmp_path), example_of(demo), live.load_job_of(demo))
    view = with_stack(cluster_of("n1"), demo)
    solver = view.find_service("demo_solver")
    screen.view = then(view, ScaleService(service_id=solver.id, replicas=2))
    screen.changed()
    text = "\n".join(drawn(screen, 50))
    assert "job run demo_load" in text
    assert "service scale demo_solver" not in text
    assert "demo_solver scales from 1 to 2: set by a user" in text


def test_a_cluster_without_services_suggests_a_deploy_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("meshswarm.cli.dev.live.program", lambda: "meshswarm")
    assert try_next(None) == [
        "meshswarm deploy           run this folder's Compose file",
        "meshswarm dev kill leader  lose the leader's host",
        "meshswarm ps               see what runs where",
        "meshswarm cluster log -f   see what managers agree on",
    ]


def test_the_commands_name_the_dev_cluster_if_the_environment_names_another_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(live, "program", lambda: "meshswarm")
    for context, command in (
        ("prod", "meshswarm --context dev ps "),
        ("", "meshswarm ps "),
    ):
        monkeypatch.setenv("MESHSWARM_CONTEXT", context)
        assert any(line.startswith(command) for line in try_next(None))
