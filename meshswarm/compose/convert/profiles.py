"""Choose the services to deploy: those without `profiles`, and those of a chosen profile."""

from attrs import evolve

from meshswarm.compose.source import yaml_source

ALL = "*"
"""The profile name that chooses every service."""


def chosen(
    root: yaml_source.Mapping, wanted: frozenset[str]
) -> tuple[yaml_source.Mapping, tuple[yaml_source.Entry, ...]]:
    """Return the tree with the chosen services only, and the services that were left out."""
    left_out: list[yaml_source.Entry] = []
    sections = []
    for section in root.entries:
        if section.key == "services" and isinstance(section.value, yaml_source.Mapping):
            kept = []
            for service in section.value.entries:
                named = profiles_of(service.value)
                if named and ALL not in wanted and not wanted & set(named):
                    left_out.append(service)
                else:
                    kept.append(service)
            section = evolve(section, value=evolve(section.value, entries=tuple(kept)))
        sections.append(section)
    return evolve(root, entries=tuple(sections)), tuple(left_out)


def profiles_of(service: yaml_source.Node) -> tuple[str, ...]:
    """Return the profiles of a service, or none if it is always deployed."""
    if not isinstance(service, yaml_source.Mapping):
        return ()
    for entry in service.entries:
        if entry.key == "profiles" and isinstance(entry.value, yaml_source.Sequence):
            items = entry.value.items
            return tuple(str(item.value) for item in items if isinstance(item, yaml_source.Scalar))
    return ()
