"""List the names in a node's networks, and the tasks that may ask for them."""

from collections.abc import Iterator, Sequence

from meshswarm.model.entry import ENTRY
from meshswarm.model.network import EndpointMode, Network
from meshswarm.network.endpoints import Endpoint, Standing, chosen
from meshswarm.network.outlook import Outlook
from meshswarm.network.routes import ServiceRoute
from meshswarm.network.served import Asker, Name, Zone


def zones_of(outlook: Outlook) -> dict[str, Zone]:
    """Return the names in all networks of all tasks that may ask this node."""
    names = {name for tasks in outlook.members.values() for one in tasks for name in one.addresses}
    networks = outlook.routes.networks
    return {name: _zone_of(outlook, networks[name]) for name in sorted(names) if name in networks}


def _zone_of(outlook: Outlook, network: Network) -> Zone:
    """Return the names of a network. A name of several services has the addresses of all."""
    names: dict[str, Name] = {}
    pointers: dict[str, str] = {}
    members: list[Endpoint] = []
    for service_id, virtual in sorted(network.services.items()):
        service = outlook.routes.services.get(service_id)
        if service is None:
            continue
        tasks = outlook.in_network(service_id, network)
        tasks = [one for one in tasks if one.standing is not Standing.LOST]
        members += tasks
        own = {text.lower().rstrip("."): name for text, name in _names(service, network, tasks)}
        for text, name in own.items():
            names[text] = _merged(names[text], name) if text in names else name
        pointers |= {one.addresses[network.name]: _task_name(service, one) for one in tasks}
        pointers |= {virtual: service.name} if virtual else {}
    names = _container_names(network, members) | names
    return Zone(subnet=network.subnet, internal=network.internal, names=names, pointers=pointers)


def _container_names(network: Network, tasks: Sequence[Endpoint]) -> dict[str, Name]:
    """Return the names by which these containers know themselves."""
    named: dict[str, list[Endpoint]] = {}
    for one in tasks:
        for text in {text.lower() for text in one.names}:
            named.setdefault(text, []).append(one)
    return {
        text: Name(tasks=tuple(one.addresses[network.name] for one in chosen(some) or some))
        for text, some in named.items()
    }


def _names(
    service: ServiceRoute, network: Network, tasks: Sequence[Endpoint]
) -> Iterator[tuple[str, Name]]:
    """Yield all names of a service and of its replicas."""

    def addresses(some: Sequence[Endpoint]) -> tuple[str, ...]:
        return tuple(one.addresses[network.name] for one in some)

    virtual = network.services[service.id] if service.endpoint_mode is EndpointMode.VIP else ""
    each = Name(tasks=addresses(chosen(tasks)))
    selves = addresses(tasks) if service.is_single else ()
    whole = Name(tasks=each.tasks, virtual=(virtual,) if virtual else (), selves=selves)
    if network.name == ENTRY:  # all stacks share it, and `web` must not lead to another stack
        yield service.name, whole
        return
    endings = ("", f".{service.stack}") if service.stack else ("",)
    for text in (service.short_name, service.name, *service.aliases.get(network.name, ())):
        for ending in endings:
            yield f"{text}{ending}", whole
            yield f"tasks.{text}{ending}", each
    replicas: dict[str, list[Endpoint]] = {}
    for one in tasks:
        replicas.setdefault(_task_name(service, one), []).append(one)
    for text, some in replicas.items():
        replica, slot = Name(tasks=addresses(chosen(some) or some)), some[0].slot
        yield text, replica
        if slot:
            yield f"{service.name}.{slot}", replica
            yield from ((f"{service.short_name}.{slot}{ending}", replica) for ending in endings)


def _task_name(service: ServiceRoute, task: Endpoint) -> str:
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


def askers_of(outlook: Outlook) -> dict[str, Asker]:
    """Return the tasks in the node's networks, by address. Tasks of other nodes ask here while
    their own resolver is down."""
    found: dict[str, Asker] = {}
    for network, members in outlook.members.items():
        for one in members:
            service = outlook.routes.services.get(one.service_id)
            inside = outlook.containers.get(one.task_id)
            found[one.addresses[network]] = Asker(
                addresses=dict(sorted(one.addresses.items())),
                stack=(service.stack or "") if service else "",
                is_balanced=inside is None or inside.is_balanced,
                is_waiting=inside is None and one.node_id == outlook.me.id,
                is_open=one.is_open,
                # The host asks for the task, so the task's loopback becomes its address.
                name_servers=tuple(
                    one.addresses[network] if server.startswith("127.") else server
                    for server in one.name_servers
                ),
            )
    return found
