"""Routes of small clusters, built by hand or drawn at random, as one node sees them."""

from hypothesis import strategies as st

from meshswarm.model.network import DEFAULT_POOL, Network, Port, Protocol, Wire
from meshswarm.network.endpoints import Standing, TaskEndpoint
from meshswarm.network.outlook import Inside, Outlook
from meshswarm.network.routes import NodeRoute, Routes, ServiceRoute
from meshswarm.store.persistent_map import Map

NET = "shop_default"
HTTP = Port(target=80, published=8080, is_ingress=True)
DNS = Port(target=53, published=53, protocol=Protocol.UDP, is_ingress=True)
KEY = "A" * 43 + "="


def node(number, *, is_wired=True, key="", address=""):
    address = address or f"192.0.2.{number}"
    wire = Wire(address=address, pool=DEFAULT_POOL, mtu=1390, public_key=key)
    return NodeRoute(id=f"n{number}", name=f"n{number}", number=number * is_wired, wire=wire)


def service(name, **fields):
    return ServiceRoute(
        **{"id": name, "name": f"shop_{name}", "stack": "shop", "ports": (HTTP,), **fields}
    )


def task(number, on, standing=Standing.SERVING, of="web", **fields):
    usual = {"addresses": {NET: f"10.208.22.{number}"}, "ports": (HTTP,), "slot": number}
    return TaskEndpoint(
        task_id=f"t{number}", service_id=of, node_id=f"n{on}", standing=standing, **usual | fields
    )


def outlook(*tasks, nodes=None, services=None, encrypted=False, silent=()):
    """Return what node n1 sees. Its containers have started unless they wait."""
    nodes = nodes or [node(1), node(2), node(3)]
    services = services or [service("web")]
    virtual = {service.id: f"10.208.20.{at}" for at, service in enumerate(services, 1)}
    network = Network(
        name=NET, pool=DEFAULT_POOL, number=1, mtu=1390, services=virtual, encrypted=encrypted
    )
    routes = Routes(
        nodes=Map({node.id: node for node in nodes}),
        networks=Map({NET: network}),
        services=Map({service.id: service for service in services}),
        tasks=Map({task.task_id: task for task in tasks}),
    )
    containers = {
        task.task_id: Inside(address=task.addresses[NET], is_balanced=True)
        for task in tasks
        if task.node_id == "n1" and task.addresses and task.standing is not Standing.WAITING
    }
    return Outlook(routes=routes, me=nodes[0], containers=containers, silent=frozenset(silent))


@st.composite
def outlooks(draw):
    """Draw up to four nodes with containers of `web`, and plain processes of `dns`."""
    keys = draw(st.lists(st.sampled_from(["", KEY]), min_size=1, max_size=4))
    places = st.tuples(st.integers(1, len(keys)), st.sampled_from(Standing), st.booleans())
    process = {"of": "dns", "addresses": {}, "ports": (DNS,), "is_process": True}
    tasks = [
        task(number, on, standing, **(process | {"host_ports": {"53/udp": 4000 + number}}))
        if is_process
        else task(number, on, standing)
        for number, (on, standing, is_process) in enumerate(draw(st.lists(places, max_size=9)), 1)
    ]
    return outlook(
        *tasks,
        nodes=[node(number, key=key) for number, key in enumerate(keys, 1)],
        services=[
            service("web", aliases={NET: ('"; flush ruleset',)}),
            service("dns", ports=(DNS,)),
        ],
        encrypted=draw(st.booleans()),
    )
