"""Define what a node's netserver serves: names, and ports that it forwards in user space."""

from collections.abc import Mapping

from attrs import Factory, evolve, frozen

from meshswarm.model.network import Protocol

DNS_PORT = 4753
"""The resolver's port. The kernel redirects port 53 to it, since another program may have that."""

ENGINES_RESOLVER = "127.0.0.11"

OUTPOST = "127.0.0.12"
"""The address in a container from which the netserver asks the engine's resolver."""

LOOPBACKS = {4: "127.0.0.1", 6: "::1"}


@frozen(kw_only=True)
class OpenNamespace:
    """The network namespace of a container, which the agent holds open."""

    path: str
    inode: int


@frozen(kw_only=True)
class Name:
    """The addresses behind one name in one network."""

    tasks: tuple[str, ...] = ()
    """The addresses of the tasks that get traffic."""
    virtual: tuple[str, ...] = ()
    """The addresses of the services with this name; empty if the name stands for tasks."""
    selves: tuple[str, ...] = ()
    """The tasks that get their own address for this name. The only replica of a service may want
    to listen on the address of its name."""


@frozen(kw_only=True)
class Asker:
    """A task that may ask for names."""

    addresses: Mapping[str, str]
    """The task's address in each of its networks, in the order in which they are searched."""
    stack: str = ""
    is_balanced: bool = True
    """Whether virtual addresses work in the task. If not, it gets the addresses of tasks."""
    is_waiting: bool = False
    """Whether the task's rules are still being loaded. Answers with virtual addresses wait."""
    is_open: bool = False
    """Whether the task may ask for outside names although all its zones are internal."""
    has_local_names: bool = False
    """Whether the task may ask its engine at the same time, which knows further names."""
    outpost: OpenNamespace | None = None
    """Set if the netserver answers in place of the task's engine, and asks it for other names."""
    name_servers: tuple[str, ...] = ()
    """The servers for other names; empty for those of the host."""
    copy_at: str = ""
    """For a copy of the task: one of the copy's own addresses."""

    @property
    def first_address(self) -> str:
        """Return the address that stands for the task, from whichever network it asks."""
        return self.copy_at or next(iter(self.addresses.values()))

    def walled(self, outpost: OpenNamespace | None) -> Asker:
        """Return this asker for a container whose engine may pass on no query."""
        return evolve(self, is_open=False, has_local_names=True, outpost=outpost)


@frozen(kw_only=True)
class Zone:
    """The names of one network."""

    subnet: str
    internal: bool = False
    names: Mapping[str, Name] = Factory(dict)
    """By name, in lower case and without a final dot."""
    pointers: Mapping[str, str] = Factory(dict)
    """The name of each address, for reverse look-ups."""


@frozen(kw_only=True)
class Forward:
    """A published port on which the netserver listens."""

    port: int
    protocol: Protocol
    near: tuple[tuple[str, int], ...] = ()
    """The addresses and ports that get the connections, in turn."""
    far: tuple[tuple[str, int], ...] = ()
    """Those that get a connection if `near` is empty, or if none of `near` takes it."""
    admitted: tuple[str, ...] = ()
    """The only networks whose clients may use the port; empty for all."""


@frozen(kw_only=True)
class Inlet:
    """A target that the netserver calls inside its container, from the client's own address."""

    target: tuple[str, int]
    namespace: OpenNamespace
    port: int
    """The port inside the container."""
    versions: tuple[int, ...]
    """The IP versions in which the container's answers come back to the netserver."""


@frozen(kw_only=True)
class Dialing:
    """The addresses from which the netserver calls its targets."""

    inlets: tuple[Inlet, ...] = ()
    substitutes: str = ""
    """The subnet whose addresses stand for outside clients; empty outside the overlay."""
    outsiders: tuple[str, ...] = ()
    """The addresses of the nodes outside the overlay, which cannot answer a substitute."""


@frozen(kw_only=True)
class Served:
    """Everything that a netserver serves."""

    zones: Mapping[str, Zone] = Factory(dict)
    """By the name of the network."""
    askers: Mapping[str, Asker] = Factory(dict)
    """By each of their addresses."""
    own_names: Mapping[str, tuple[str, ...]] = Factory(dict)
    """The names of each stack's services. For its tasks, they never mean another stack."""
    forwards: tuple[Forward, ...] = ()
    dialing: Dialing = Dialing()
    shares_ports: bool = False
    """Whether other nodes on this host listen on the same ports."""
    cluster_id: str = ""
    """Ports are shared only among netservers with the same value."""

    @property
    def is_empty(self) -> bool:
        """Return whether no netserver is needed."""
        return not (self.zones or self.forwards)
