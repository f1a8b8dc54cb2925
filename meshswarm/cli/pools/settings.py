"""Turn the options of `node autoscale` into the settings of a pool."""

import re
from collections.abc import Callable, Sequence

import typer
from attrs import frozen

from meshswarm.cli.services.update.spec_edits import labelled, parsed
from meshswarm.compose.attributes import parse_text
from meshswarm.errors import Invalid
from meshswarm.model.alert_target import words_of
from meshswarm.model.node import ARCHITECTURES
from meshswarm.model.node_pool import NodeOffer, PoolSpec
from meshswarm.model.resources import DeviceOffer, Resources
from meshswarm.model.service import RuntimeKind


@frozen(kw_only=True)
class Flags:
    """The options as typed; None for those that were left out."""

    provider: str | None = None
    min_nodes: int | None = None
    max_nodes: int | None = None
    cpus: str | None = None
    memory: str | None = None
    platform: str | None = None
    runtimes: Sequence[str] | None = None
    labels: Sequence[str] | None = None
    devices: Sequence[str] | None = None
    idle: str | None = None
    join_timeout: str | None = None
    remove_down: str | None = None


def spec_of(flags: Flags, present: PoolSpec | None) -> PoolSpec:
    """Return the present settings, or those of a new pool, changed by the flags."""
    needed = {
        "--provider": flags.provider,
        "--max": flags.max_nodes,
        "--cpus": flags.cpus,
        "--memory": flags.memory,
    }
    missing = [option for option, value in needed.items() if value is None]
    if present is None and missing:
        raise typer.BadParameter(f"a new pool needs {', '.join(missing)}")
    old = present or PoolSpec(provider=(), max_nodes=0)
    offer, has = old.offer, old.offer.resources
    system, arch = _read(flags.platform, _platform, (offer.os, offer.arch))
    return PoolSpec(
        provider=_read(flags.provider, _command, old.provider),
        min_nodes=_read(flags.min_nodes, int, old.min_nodes),
        max_nodes=_read(flags.max_nodes, int, old.max_nodes),
        idle_ms=_read(flags.idle, lambda text: _ms(text, "--idle"), old.idle_ms),
        join_ms=_read(flags.join_timeout, lambda text: _ms(text, "--join-timeout"), old.join_ms),
        remove_down_ms=_read(flags.remove_down, _down_ms, old.remove_down_ms),
        offer=NodeOffer(
            resources=Resources(
                nano_cpus=_read(flags.cpus, _cpus, has.nano_cpus),
                memory_bytes=_read(flags.memory, _memory, has.memory_bytes),
            ),
            devices=_read(flags.devices, lambda texts: tuple(map(_device, texts)), offer.devices),
            runtimes=_read(flags.runtimes, _runtimes, offer.runtimes),
            os=system,
            arch=arch,
            labels=_read(flags.labels, _labels, dict(offer.labels)),
        ),
    )


def _read[V, T](given: V | None, read: Callable[[V], T], otherwise: T) -> T:
    return otherwise if given is None else read(given)


def _command(text: str) -> tuple[str, ...]:
    try:
        return tuple(words_of(text, "--provider"))
    except Invalid as error:
        raise Invalid(error.message, where="--provider", hint=error.hint) from error


def _ms(text: str, option: str) -> int:
    return round(1_000 * parsed(parse_text.duration, text, option))


def _down_ms(text: str) -> int | None:
    return None if text == "never" else _ms(text, "--remove-down")


def _cpus(text: str) -> int:
    return parsed(parse_text.cpus, text, "--cpus")


def _memory(text: str) -> int:
    return parsed(parse_text.memory, text, "--memory")


def _labels(texts: Sequence[str]) -> dict[str, str]:
    for text in texts:
        if "=" not in text[1:]:
            raise typer.BadParameter(f"{text!r} is not NAME=VALUE", param_hint="--label")
    return labelled({}, texts, ())


def _platform(text: str) -> tuple[str, str]:
    found = re.fullmatch(r"(\w+)/([\w-]+)(/\w+)?", text.lower())
    if found is None:
        raise typer.BadParameter(f"{text!r} is not OS/ARCH", param_hint="--platform")
    return found[1], ARCHITECTURES.get(found[2], found[2])


def _device(text: str) -> DeviceOffer:
    found = re.fullmatch(r"([^=]+)=([0-9]{1,6})", text)
    if found is None:
        raise typer.BadParameter(f"{text!r} is not KIND=N", param_hint="--device")
    return DeviceOffer(kind=found[1], count=int(found[2]))


def _runtimes(texts: Sequence[str]) -> tuple[RuntimeKind, ...]:
    known = {kind.value: kind for kind in RuntimeKind}
    for text in texts:
        if text not in known:
            raise typer.BadParameter(
                f"{text!r} is not {' or '.join(known)}", param_hint="--runtime"
            )
    return tuple(known[text] for text in dict.fromkeys(texts))
