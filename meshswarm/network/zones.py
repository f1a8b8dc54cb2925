"""List the names in a node's networks, and the tasks that may ask for them."""

from collections.abc import Callable, Iterator, Sequence
from itertools import chain

from attrs import evolve

from meshswarm.model.entry import ENTRY
from meshswarm.model.network import EndpointMode, Network
from meshswarm.network.endpoints import Standing, TaskEndpoint, chosen
from meshswarm.network.outlook import Outlook
from meshswarm.network.routes import ServiceRoute
from meshswarm.network.served import Asker, Name, Zone


def zones_of(outlook: Outlook) -> dict[str, Zone]:
    """Return the names in all networks of all tasks that may ask this node."""
    names = {
        name
        for tasks in outlook.members.values()
        for endpoint in tasks
        for name in endpoint.addresses
    }
    networks = outlook.routes.networks
    return {name: _zone_of(outlook, networks[name]) for name in sorted(names) if name in networks}


def _zone_of(outlook: Outlook, network: Network) -> Zone:
    """Return the names of a network. A name of several services has the addresses of all."""
    names: dict[str, Name] = {}
    pointers: dict[str, str] = {}
    containers: dict[str, list[TaskEndpoint]] = {}
    routes = (outlook.routes.services.get(service_id) for service_id in sorted(network.services))
    services = [route for route in routes if route is not None]
    may_have = _name_rule(services)
    for service in services:
        tasks = outlook.in_network(service.id, network)
        tasks = [task for task in tasks if task.standing is not Standing.LOST]
        own = {text.lower().rstrip("."): name for text, name in _names(service, network, tasks)}
        for text, name in own.items():
            if may_have(service, text):
                names[text] = _merged(names[text], name) if text in names else name
        for endpoint in tasks if network.name != ENTRY else ():
            for text in {f"{x}{end}".lower() for x in endpoint.names for end in _endings(service)}:
                if may_have(service, text):
                    containers.setdefault(text, []).append(endpoint)
        pointers |= {task.addresses[network.name]: _task_name(service, task) for task in tasks}
        if virtual := network.services[service.id]:
            pointers[virtual] = service.name
    for text, some in containers.items():
        found = tuple(endpoint.addresses[network.name] for endpoint in chosen(some) or some)
        names.setdefault(text, Name(tasks=found))
    return Zone(subnet=network.subnet, internal=network.internal, names=names, pointers=pointers)


def _name_rule(services: Sequence[ServiceRoute]) -> Callable[[ServiceRoute, str], bool]:
    """Return the test of whether a service may have a name among these services.

    A task asks for `NAME.STACK` before `NAME`. So names that end in a stack are kept for that
    stack, and so are the full names of its services.
    """
    stacks = {route.stack.lower() for route in services if route.stack}
    full = {route.name.lower(): route.stack.lower() for route in services if route.stack}

    def may_have(service: ServiceRoute, text: str) -> bool:
        endings = (text[at + 1 :] for at, sign in enumerate(text) if sign == ".")
        owner = full.get(text.removeprefix("tasks.")) or next(
            (ending for ending in endings if ending in stacks), None
        )
        return owner in (None, (service.stack or "").lower())

    return may_have


def _endings(service: ServiceRoute) -> tuple[str, ...]:
    return ("", f".{service.stack}") if service.stack else ("",)


def _names(
    service: ServiceRoute, network: Network, tasks: Sequence[TaskEndpoint]
) -> Iterator[tuple[str, Name]]:
    """Yield all names of a service and of its replicas."""

    def addresses(some: Sequence[TaskEndpoint]) -> tuple[str, ...]:
        return tuple(endpoint.addresses[network.name] for endpoint in some)

    virtual = network.services[service.id] if service.endpoint_mode is EndpointMode.VIP else ""
    each = Name(tasks=addresses(chosen(tasks)))
    selves = addresses(tasks) if service.is_single else ()
    whole = Name(tasks=each.tasks, virtual=(virtual,) if virtual else (), selves=selves)
    if network.name == ENTRY:  # all stacks share it, and `web` must not lead to another stack
        yield from ((f"{service.name}{ending}", whole) for ending in _endings(service))
        return
    endings = _endings(service)
    for text in (service.short_name, service.name, *service.aliases.get(network.name, ())):
        for ending in endings:
            yield f"{text}{ending}", whole
            yield f"tasks.{text}{ending}", each
    replicas: dict[str, list[TaskEndpoint]] = {}
    for endpoint in tasks:
        replicas.setdefault(_task_name(service, endpoint), []).append(endpoint)
    for text, some in replicas.items():
        replica, slot = Name(tasks=addresses(chosen(some) or some)), some[0].slot
        texts = [text, *(f"{name}.{slot}" for name in (service.name, service.short_name) if slot)]
        yield from ((f"{text}{ending}", replica) for text in texts for ending in endings)


def _task_name(service: ServiceRoute, task: TaskEndpoint) -> str:
    """Return the name that Compose gives the replica's container."""
    parts = (service.stack, service.short_name, task.slot or task.node_id)
    return "-".join(str(part) for part in parts if part)


def _merged(one: Name, other: Name) -> Name:
    """Return one name for two services. A service without tasks gives way to the other."""
    serving = [name for name in (one, other) if name.tasks] or [one, other]
    are_virtual = all(name.virtual for name in serving)
    return Name(
        tasks=one.tasks + other.tasks,
        virtual=tuple(address for name in serving for address in name.virtual if are_virtual),
        selves=one.selves + other.selves,
    )


def own_names_of(outlook: Outlook) -> dict[str, tuple[str, ...]]:
    """Return the names and aliases of each stack's services, without the numbers of replicas."""
    names: dict[str, set[str]] = {}
    for route in outlook.routes.services.values():
        if route.stack and outlook.members:
            own = (route.short_name, route.name, *chain(*route.aliases.values()))
            names.setdefault(route.stack, set()).update(map(str.lower, own))
    return {stack: tuple(sorted(some)) for stack, some in names.items()}


def askers_of(outlook: Outlook) -> dict[str, Asker]:
    """Return the tasks in the node's networks, by address. Tasks of other nodes ask here while
    their own resolver is down."""
    found: dict[str, Asker] = {}
    for network, members in outlook.members.items():
        for member in members:
            service = outlook.routes.services.get(member.service_id)
            inside = outlook.containers.get(member.task_id)
            asker = Asker(
                addresses=dict(
                    sorted(member.addresses.items(), key=lambda x: (x[0] == ENTRY, x[0]))
                ),
                stack=(service.stack or "") if service else "",
                is_balanced=inside is None or inside.is_balanced,
                is_waiting=inside is None and member.node_id == outlook.me.id,
                is_open=member.is_open,
                has_local_names=bool(service and service.aliases.keys() - member.addresses.keys()),
                # The host asks for the task, so the task's loopback becomes its address.
                name_servers=tuple(
                    member.addresses[network] if server.startswith("127.") else server
                    for server in member.name_servers
                ),
            )
            if inside is not None and inside.is_walled:
                asker = asker.walled(inside.outpost)
            found[member.addresses[network]] = asker
    return found


def copy_of(asker: Asker, address: str) -> Asker:
    """Return the asker for the copy that `run` has made of this task. It balances nothing."""
    return evolve(asker, copy_at=address, is_balanced=False, is_waiting=False, outpost=None)
