"""Find the stack to which a volume, network, config or secret belongs.

An object belongs to the stack whose spec defines it, whatever its name is. Volumes outlive their
stacks, so the table of owners remembers theirs. A name decides only about objects of which the
state knows no owner, such as new ones: `STACK_NAME` is reserved for that stack.
"""

from collections.abc import Collection, Iterator
from functools import cached_property

from meshswarm.formats.placeholders import partly_filled
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume import HeldVolumes, MountKind
from meshswarm.store.lookups.disks import can_mean
from meshswarm.store.lookups.previews import previews_in
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.view import View

STACK = "stack"
VOLUME = "volume"
NETWORK = "network"

Named = tuple[str, str]
"""The kind and the name of an object."""

STACK_LABEL = "com.docker.stack.namespace"


def specs_in(view: View) -> list[ServiceSpec]:
    """Return the specs of all services and jobs, the oldest first."""
    rows = [(service.created_at_ms, service.spec) for service in view.services.values()]
    rows += [(job.created_at_ms, job.spec.service) for job in view.jobs.values()]
    return [spec for _, spec in sorted(rows, key=lambda row: (row[0], row[1].name))]


def uses_of(spec: ServiceSpec) -> Iterator[tuple[Named, bool]]:
    """Yield the volumes, networks, configs and secrets of a spec, and whether it defines each."""
    for mount in spec.task.mounts:
        if mount.kind is MountKind.VOLUME and mount.source:
            yield (VOLUME, _with_service(mount.source, spec.name)), not mount.external
    yield from (((NETWORK, use.name), not use.external) for use in spec.task.networks)
    yield from (((use.kind.value, use.source), False) for use in spec.task.files)


def prefixes(name: str) -> list[str]:
    """Return the stacks whose objects could have this name, the longest first."""
    return [name[:at] for at in range(len(name) - 1, 0, -1) if name[at] == "_"]


class Owners:
    """The owners in one view. `stacks` count as existing. An owner "" stands for the admins."""

    def __init__(self, view: View, stacks: Collection[str] = ()) -> None:
        self.view = view
        self._stacks = stacks

    def of(self, kind: str, name: str) -> str:
        """Return the stack that owns the object, or for which its name is reserved."""
        if kind == VOLUME:
            return self._of_volume(name)
        return self.claimed.get((kind, name), self.by_name(name))

    def is_private(self, volume: str, stack: str) -> bool:
        """Return whether the stack owns the volume, and nobody mounts it as another's."""
        return self.of(VOLUME, volume) == stack and all(
            defines and spec.stack == stack
            for spec in self.specs
            for (kind, name), defines in uses_of(spec)
            if kind == VOLUME and can_mean(name, volume)
        )

    def of_spec(self, spec: ServiceSpec) -> str:
        """Return the stack of a service, which may have been created without one."""
        return spec.stack or self.by_name(spec.name)

    def by_name(self, name: str) -> str:
        """Return the longest stack that the name begins with: one that exists, has existed, or is
        given to a client."""
        for stack in prefixes(name):
            is_recorded = f"{STACK}/{stack}" in self.view.owners
            if stack in self.view.stacks or is_recorded or stack in self._given:
                return stack
        return ""

    def volumes_meant(self, source: str) -> set[str]:
        """Return the source of a mount, and the volumes that its placeholders could stand for."""
        if "{{" not in source:
            return {source}
        filled = {
            partly_filled(source, {".Node.Hostname": node.name, ".Task.Slot": "1"})
            for node in self.view.nodes.values()
        }
        known = [row.name for row in self.view.owners.values() if row.kind == VOLUME]
        known += [*self._holders, *(name for kind, name in self.claimed if kind == VOLUME)]
        return {source, *filled, *(name for name in known if self._can_mean(source, name))}

    @cached_property
    def specs(self) -> list[ServiceSpec]:
        """The specs of all services and jobs, the oldest first."""
        return specs_in(self.view)

    @cached_property
    def claimed(self) -> dict[Named, str]:
        """The owners that the present stacks show.

        Of several stacks that define an object, the one that it is named for wins, then the oldest.
        """
        found: dict[Named, str] = {}
        for name, row in self.view.declared_networks.items():
            found[NETWORK, name] = row.use.labels.get(STACK_LABEL) or self.by_name(name)
        for spec in self.specs:
            stack = self.of_spec(spec)
            for (kind, name), defines in uses_of(spec):
                is_named_so = stack and self.by_name(name) == stack and (defines or kind == VOLUME)
                if is_named_so or (defines and not found.get((kind, name))):
                    found[kind, name] = stack
        for stack_row in self.view.stacks.values():
            found |= {("config", name): stack_row.name for name in stack_row.configs}
            found |= {("secret", name): stack_row.name for name in stack_row.secrets}
        return found

    def _of_volume(self, name: str) -> str:
        if (row := self.view.owners.get(f"{VOLUME}/{name}")) is not None:
            return row.stack
        if (VOLUME, name) in self.claimed:
            return self.claimed[VOLUME, name]
        if (slot := self.view.held_volumes.get(name)) is not None:  # its unnamed volumes
            return self.of_slot(slot)
        for source, stack in self._with_placeholders:
            if self._can_mean(source, name) and self.by_name(name) == self.by_name(source):
                return stack
        if holders := self._holders.get(name):
            # Release 0.3 recorded no owners. Its volumes fall to a stack only if no other fits.
            fitting = {prefix for service in holders for prefix in prefixes(service)} & {
                *prefixes(name)
            }
            return fitting.pop() if len(fitting) == 1 else ""
        return self.by_name(name)

    def of_slot(self, held: HeldVolumes) -> str:
        """Return the stack of a slot. Once its service is gone, only one stack may fit its name."""
        if row := self.view.service_named(held.service) or self.view.job_named(held.service):
            return row.spec.stack or self.by_name(held.service)
        fitting = prefixes(held.service)
        return fitting[0] if len(fitting) == 1 else ""

    def _can_mean(self, source: str, name: str) -> bool:
        """Return whether the source gives this name on some node. Numbers and ids have no
        underscore, so the parts between underscores are compared one by one."""
        hosts = (self.view.node_ids if ".Node.Hostname" in source else ()) or ("",)
        forms = (partly_filled(source, {".Node.Hostname": host}).split("_") for host in hosts)
        parts = name.split("_")
        return any(
            len(form) == len(parts) and all(map(_fits, form, parts, strict=False)) for form in forms
        )

    @cached_property
    def _given(self) -> set[str]:
        of_keys = (stack for member in self.view.members.values() for stack in member.access.stacks)
        previews = (row.title for row, _ in previews_in(self.view))
        return {*self._stacks, *of_keys, *self.view.git_stacks, *previews}

    @cached_property
    def _with_placeholders(self) -> list[tuple[str, str]]:
        rows = [(row.name, row.stack) for row in self.view.owners.values()]
        claims = [(name, stack) for (kind, name), stack in self.claimed.items() if kind == VOLUME]
        return [pair for pair in (*sorted(rows), *claims) if "{{" in pair[0]]

    @cached_property
    def _holders(self) -> dict[str, set[str]]:
        """The services whose slots have had each volume."""
        found: dict[str, set[str]] = {}
        for held in self.view.held_volumes.values():
            for name in places_of(held):
                found.setdefault(name, set()).add(held.service)
        return found


def _with_service(source: str, service: str) -> str:
    task = service + ".{{.Task.ID}}"
    return partly_filled(source, {".Service.Name": service, ".Task.Name": task})


def _fits(form: str, part: str) -> bool:
    if form and not partly_filled(form, {".Task.Slot": ""}):
        return part.isdecimal() or not part
    return can_mean(form, part)
