"""Edit the published ports of a service, written as for Docker's `service update`. Pure."""

from collections.abc import Sequence

import typer
from attrs import evolve

from meshswarm.cli.services.update.spec_edits import Edit, parsed
from meshswarm.cli.terminal.key_value_options import fields
from meshswarm.compose.convert import ports
from meshswarm.compose.diagnostics import Unfit
from meshswarm.model.network import Port, Protocol
from meshswarm.model.service import ServiceSpec, TaskSpec

Added = Sequence[tuple[Port, str]]
"""Ports with the mode that is written for each, or an empty text."""


def publish(texts: Sequence[str]) -> Edit:
    """Publish further ports. A port that is already published changes only by a written mode."""
    added = [one for text in texts for one in parsed(_ports, text, "--publish-add")]

    def edit(spec: ServiceSpec) -> ServiceSpec:
        try:
            return evolve(spec, task=evolve(spec.task, ports=_with(spec.task, added)))
        except Unfit as error:
            raise typer.BadParameter(str(error), param_hint="--publish-add") from None

    return edit


def _with(task: TaskSpec, added: Added) -> tuple[Port, ...]:
    """Return the task's ports and the added ones; raises `Unfit`."""
    if task.network_service is not None:
        raise Unfit(
            f"the service shares the network of {task.network_service}: publish ports there"
        )
    if task.network_mode is not None:
        raise Unfit("the service's network mode publishes no ports")
    found = {evolve(port, is_ingress=False): port for port in task.ports}
    bound = ports.bound_to_addresses([*task.ports, *(port for port, _ in added)])
    for written, mode in added:
        port = ports.in_mode(written, mode, task.runtime, bound)
        if mode == ports.INGRESS and not port.is_ingress:
            raise Unfit(f"{ports.why_not_ingress(port)}; write mode=host, or leave it out")
        key = evolve(port, is_ingress=False)
        found[key] = port if mode else found.get(key, port)
    if len(found) > ports.MAX_PORTS:
        raise Unfit(f"a service may have {ports.MAX_PORTS} ports")
    taken: set[tuple[str, int, Protocol]] = set()
    for port in found.values():
        place = (port.host_ip, port.published, port.protocol)
        if (port.published and place in taken) or (port.is_ingress and place[1:] in bound):
            raise Unfit(
                f"{port.published}/{port.protocol.value} is published already; take the other "
                "off with --publish-rm"
            )
        taken.add(place)
    return tuple(found.values())


def unpublish(texts: Sequence[str]) -> Edit:
    """Stop publishing these ports: `80`, `80/udp`, or exactly `8080:80`."""
    removed = [(text, parsed(ports.short, text, "--publish-rm")) for text in texts]

    def edit(spec: ServiceSpec) -> ServiceSpec:
        left = spec.task.ports
        for text, wanted in removed:
            gone = [port for port in left if any(_is_meant(port, text, one) for one in wanted)]
            if not gone:
                said = f"the service does not publish {text}"
                raise typer.BadParameter(said, param_hint="--publish-rm")
            left = tuple(port for port in left if port not in gone)
        return evolve(spec, task=evolve(spec.task, ports=left))

    return edit


def _is_meant(port: Port, text: str, wanted: Port) -> bool:
    return (
        port.target == wanted.target
        and ("/" not in text or port.protocol is wanted.protocol)
        and (":" not in text or port.published == wanted.published)
    )


def _ports(text: str) -> Added:
    if "=" not in text:
        return [(port, "") for port in ports.short(text)]
    given = fields(text, ("target", "published", "protocol", "mode", "host_ip"))
    mode = given.get("mode")
    if mode not in ("", ports.HOST, ports.INGRESS):
        raise Unfit(f"the mode must be host or ingress, not `{mode:.40}`")
    host_ip = ports.address(given.get("host_ip"))
    short = f"{given.get('published')}:{given.needed('target')}/{given.get('protocol')}"
    return [(evolve(port, host_ip=host_ip), mode) for port in ports.short(short)]
