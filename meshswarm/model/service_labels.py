"""Fill in a service's labels where its tasks refer to them: `{{.Service.Labels}}`."""

from collections.abc import Mapping

from attrs import evolve

from meshswarm.formats import placeholders
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume import Mount


def with_labels(spec: ServiceSpec) -> ServiceSpec:
    """Return the service with its labels filled in where its tasks refer to them."""
    labels, task = spec.labels, spec.task
    environment = {
        name: placeholders.with_labels(text, labels) for name, text in task.environment.items()
    }
    mounts = tuple(_mount(mount, labels) for mount in task.mounts)
    options = dict(task.options)
    if "hostname" in options:
        options["hostname"] = placeholders.with_labels(options["hostname"], labels)
    named = evolve(task, environment=environment, mounts=mounts, options=options)
    return evolve(spec, task=named)


def _mount(mount: Mount, labels: Mapping[str, str]) -> Mount:
    if mount.source is None:
        return mount
    return evolve(mount, source=placeholders.with_labels(mount.source, labels))
