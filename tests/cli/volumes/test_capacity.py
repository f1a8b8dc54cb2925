"""What `plan`, `ps` and `why` say when a node lacks capacity."""

import pytest

from meshswarm.model.resources import Resources
from tests.cli.volumes.standby_cluster import DB

SIDECAR = "image: side, network_mode: 'service:web'"


def reserving(gibibytes, node=""):
    placement = f", placement: {{constraints: [node.hostname=={node}]}}" if node else ""
    return f"deploy: {{resources: {{reservations: {{memory: {gibibytes}G}}}}{placement}}}"


@pytest.fixture
def small(cluster):
    """Each node has 8 GiB of memory."""
    for name in ("n1", "n2", "n3"):
        cluster.describe(name, resources=Resources(nano_cpus=10**9, memory_bytes=8 << 30))
    return cluster


def test_plan_and_deploy_warn_once_of_a_deploy_that_fills_the_last_standby(small):
    db = f"{DB}, {reserving(4)}"
    assert 0 == small.deploy(db=db), small.err
    small.settle()
    full = {name: f"image: app, {reserving(6, name)}" for name in ("n2", "n3")}
    assert 0 == small.deploy("plan", db=db, n2=full["n2"]), small.err
    assert "take over" not in small.err  # n3 would get a copy
    assert 0 == small.deploy("plan", db=db, **full), small.err
    assert "no standby could take over t_data after this deploy, since n2 has" in small.err
    assert 0 == small.deploy("deploy --detach", db=db, **full), small.err
    assert "no standby could take over t_data after this deploy, since n2 has" in small.err
    small.settle()
    assert 0 == small.deploy("plan", db=db, **full, more="image: app"), small.err
    assert "after this deploy" not in small.err


def test_a_deploy_names_the_task_that_it_preempts(small):
    web = f"image: web, {reserving(6, 'n1')}"
    assert 0 == small.deploy(web=web), small.err
    small.settle()
    vip = f"{web}, x-meshswarm: {{priority: 5}}"
    assert 0 == small.deploy("deploy --detach", web=web, vip=vip), small.err
    assert "t_web.1 would be preempted by a higher priority, and then stay down" in small.err


@pytest.mark.parametrize("command", ["ps", "ps t", "ps t_side", "stack ps t", "service ps t_side"])
def test_ps_has_a_row_for_a_sidecar_that_fits_nowhere(small, command):
    web = f"image: web, {reserving(4)}"
    assert 0 == small.deploy(web=web), small.err
    small.settle()
    small.deploy("deploy --detach", web=web, side=f"{SIDECAR}, {reserving(9)}")
    small.settle()
    (slot,) = small.rows("why t_side")["slots"]
    assert "memory" in slot["message"]
    assert 0 == small.run(command), small.err
    (row,) = (line for line in small.out.splitlines() if line.startswith("t_side.1"))
    assert "pending" in row
    assert slot["message"] in row
    assert "t_side" not in {row["service"] for row in small.rows(command)}  # programs get tasks


@pytest.mark.parametrize(
    ("needs", "said"),
    [
        (reserving(6, "n1"), "memory"),
        (f"ports: [{{target: 80, published: 8080, mode: host}}], {reserving(1, 'n1')}", "8080"),
    ],
)
def test_why_names_the_service_that_holds_the_memory_or_the_port(small, needs, said):
    first = f"image: app, {needs}"
    assert 0 == small.deploy(first=first), small.err
    small.deploy("deploy --detach", first=first, second=first)
    small.settle()
    small.run("why t_second")
    (line,) = (line for line in small.out.splitlines() if "because of t_first" in line)
    assert "n1" in line
    assert said in line
