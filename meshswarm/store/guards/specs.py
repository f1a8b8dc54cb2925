"""Keep the specs of a client that is limited to stacks from harming other stacks.

The client's stacks may keep the ports, networks and priorities that they have now. So an admin can
grant one by deploying it once, and a key of an earlier release can still deploy its running stack.
Powers over a host are not judged here, since each node says which of them it forbids.
"""

from collections.abc import Collection, Iterable, Iterator
from functools import cached_property

from attrs import evolve

from meshswarm.errors import Denied
from meshswarm.formats.placeholders import KNOWN, partly_filled
from meshswarm.model.entry import ENTRY
from meshswarm.model.host_data import is_of_host, path_of
from meshswarm.model.network import NetworkMode, NetworkUse
from meshswarm.model.powers import HARMLESS_OPTIONS, OWN_LABELS, POWER_OF_OPTION
from meshswarm.model.service import ServiceSpec
from meshswarm.store.guards.fields import unclassified
from meshswarm.store.lookups.owners import NETWORK, STACK_LABEL, Named, Owners, uses_of
from meshswarm.store.lookups.ports import PortUsers, ports_of


class SpecGuard:
    """Judges the specs of one client against one view."""

    def __init__(self, owners: Owners, client: str, stacks: Collection[str]) -> None:
        self._owners = owners
        self._client = client
        self._stacks = stacks

    def check(self, spec: ServiceSpec) -> None:
        """Raise `Denied` if the spec asks for more than its stack may have."""
        self.check_fields(spec, spec.name)
        present = self._own.get(spec.name)
        if present is not None and present.priority >= spec.priority > 0:
            spec = evolve(spec, priority=0)
        had = set(self._trespasses(evolve(present, priority=0))) if present else set()
        if why := next((one for one in self._trespasses(spec) if one not in had), ""):
            raise self._denied(why)

    def check_fields(self, spec: object, name: str) -> None:
        """Raise `Denied` if the spec sets a field whose reach nobody has classified."""
        if field := next(unclassified(spec), ""):
            raise self._denied(f"{name} sets `{field}`, which could reach other stacks")

    def keeps(self, kind: str, name: str) -> bool:
        """Return whether the client's stacks use this object now, and its name fits one of them.

        A stack with a longer name that appears later does not lock the client out.
        """
        is_named_so = any(name.startswith(f"{stack}_") for stack in self._stacks)
        return is_named_so and (kind, name) in self._used

    def _denied(self, why: str) -> Denied:
        return Denied(
            f"{why}, and {self._client} may only change {', '.join(self._stacks)}",
            hint="remove that, or let an admin deploy it once: meshswarm help security",
        )

    def _trespasses(self, spec: ServiceSpec) -> Iterator[str]:
        """Yield a sentence for each way in which the spec reaches beyond the client's stacks."""
        task = spec.task
        if spec.priority > 0:
            yield f"with priority {spec.priority}, {spec.name} could stop tasks of other stacks"
        for port in ports_of(task):
            for other, _ in self._foreign_ports.of(port):
                kind = "port" if port.is_ingress else "host port"
                yield f"{kind} {port.published}/{port.protocol.value} belongs to {other.name}"
        # Tasks of the other service avoid the nodes of a service that must be apart from them.
        apart = (x.service for x in task.placement.affinities if x.is_apart and x.is_required)
        for name in apart:
            if not self._is_own_service(name):
                yield f"{spec.name} would keep {name} off its nodes"
        for wait in spec.depends_on:
            if not self._is_own_service(wait.service):
                yield f"{spec.name} would delay the removal of {wait.service} by depending on it"
        labelled = {spec.labels.get(STACK_LABEL), task.labels.get(STACK_LABEL)} - {*self._stacks}
        yield from (f"a label would put {spec.name} into stack {x:.80}" for x in labelled if x)
        yield from _for_the_engine(spec)
        for use in task.networks:
            yield from self._in_network(spec, use)

    def _in_network(self, spec: ServiceSpec, use: NetworkUse) -> Iterator[str]:
        name = use.name
        owner, others = self._owners.of(NETWORK, name), self._foreign_networks.get(name, [])
        if use.external and name in {mode.value for mode in NetworkMode}:
            return
        if name == ENTRY:  # all stacks with routes are in it, under their full names alone
            if evolve(use, external=False, internal=True) != NetworkUse(name=ENTRY, internal=True):
                yield f"network {ENTRY} belongs to the HTTP entry, and takes no aliases or options"
            return
        is_own = owner in self._stacks
        is_open = (NETWORK, name) in self._used or self._is_shared(name, is_known=bool(others))
        if not is_own and not is_open:
            whose = f"stack {owner}, which has not shared it" if owner else "no stack"
            yield f"network {name} belongs to {whose}"
        binding = [_settings(one) for one in others if not (is_own and one.external)]
        if binding and not use.external and _settings(use) not in binding:
            yield f"network {name} is not as other stacks have it; write `external: true`"
        if others and not is_own and use.endpoint:
            yield f"{spec.name} chooses its own address in the shared network {name}"
        if others:
            yield from self._by_ties(spec, use, others, is_own=is_own)
        short = spec.name.removeprefix(f"{spec.stack}_")
        values = dict.fromkeys(KNOWN, "1") | {".Service.Name": spec.name}
        for text in (short, *use.aliases, str(spec.task.options.get("hostname", ""))):
            if others and self._could_mislead(partly_filled(text, values).lower().rstrip(".")):
                yield f"other stacks in network {name} would find {spec.name} as {text}"

    def _by_ties(
        self, spec: ServiceSpec, use: NetworkUse, others: Iterable[NetworkUse], *, is_own: bool
    ) -> Iterator[str]:
        """Yield how the spec could choose the node of `others`, which are in its network."""
        name = use.name
        uses = (one for own in self._own.values() for one in own.task.networks)
        was_local = is_own and any(one.name == name and one.why_local for one in uses)
        spans = not was_local if is_own else any(not (x.external or x.why_local) for x in others)
        if spans and not use.why_local:
            return
        if not was_local:
            yield f"network {name} does not span hosts, so it would tie other stacks to {spec.name}"
        for rule in spec.task.constraints:
            yield f"`{rule}` of {spec.name} would move other stacks in network {name}"
        for path in map(path_of, spec.task.mounts):
            if path and not is_of_host(path):
                yield f"the path {path} of {spec.name} could move other stacks in network {name}"

    def _is_shared(self, name: str, *, is_known: bool) -> bool:
        """Return whether the network has a `name` of its own, which opens it to other stacks.

        An unknown `A_B` could be the network of a stack that is deployed later.
        """
        is_reserved = self._owners.by_name(name) or name.startswith(ENTRY)
        return not is_reserved and (is_known or "_" not in name)

    def _could_mislead(self, text: str) -> bool:
        """Return whether the name could mean another stack's service, or a host outside."""
        has_domain = "." in text and text.rpartition(".")[2] not in self._stacks
        return has_domain or self._owners.by_name(text) not in ("", *self._stacks)

    def _is_own_service(self, name: str) -> bool:
        present = self._owners.view.service_named(name)
        stack = self._owners.of_spec(present.spec) if present else self._owners.by_name(name)
        return stack in self._stacks

    @cached_property
    def _own(self) -> dict[str, ServiceSpec]:
        owners = self._owners
        return {one.name: one for one in owners.specs if owners.of_spec(one) in self._stacks}

    @cached_property
    def _used(self) -> set[Named]:
        return {named for spec in self._own.values() for named, _ in uses_of(spec)}

    @cached_property
    def _foreign(self) -> list[ServiceSpec]:
        return [one for one in self._owners.specs if self._owners.of_spec(one) not in self._stacks]

    @cached_property
    def _foreign_ports(self) -> PortUsers:
        return PortUsers(self._foreign)

    @cached_property
    def _foreign_networks(self) -> dict[str, list[NetworkUse]]:
        """The uses of each network by other stacks, and the declarations by admins."""
        found = {
            name: [row.use]
            for name, row in self._owners.view.declared_networks.items()
            if self._owners.of(NETWORK, name) not in self._stacks
        }
        for use in (use for spec in self._foreign for use in spec.task.networks):
            found.setdefault(use.name, []).append(use)
        return found


def _for_the_engine(spec: ServiceSpec) -> Iterator[str]:
    """Yield a sentence for each option or label by which an engine could reach other stacks."""
    task = spec.task
    for name, value in task.options.items():
        is_known = name in HARMLESS_OPTIONS or name in POWER_OF_OPTION
        if not is_known or (isinstance(value, str) and value.startswith("container:")):
            yield f"`{name}: {value!s:.80}` of {spec.name} could reach other stacks"
    given = (task.labels, *(x.labels for x in task.mounts), *(x.labels for x in task.networks))
    for key in (key for labels in given for key in labels if key.startswith(OWN_LABELS)):
        yield f"the label {key:.80} of {spec.name} is reserved for the cluster"


def _settings(use: NetworkUse) -> NetworkUse:
    """Return what the use says about the network itself."""
    return evolve(use, aliases=(), endpoint={}, labels={})
