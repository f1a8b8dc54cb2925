"""Show the ways out of an outage, as sentences and buttons."""

from collections.abc import Iterator, Sequence

from meshswarm.api.dashboard.buttons import Button
from meshswarm.api.dashboard.models.words import Sentence, as_sentence
from meshswarm.reports.explain.outages import Outage
from meshswarm.reports.problems.problem import Remedy
from meshswarm.reports.wording import Tone
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import View


def about_ways(ways: Sequence[Remedy]) -> Iterator[Sentence]:
    """Yield a numbered sentence for each way out."""
    for number, way in enumerate(ways, 1):
        command = way.command and f"`{way.command}`"
        yield Sentence(Tone.OK, (f"{number}. {as_sentence(way.text)}",), command)


def way_buttons(view: View, outage: Outage, ways: Sequence[Remedy]) -> Iterator[Button]:
    """Yield the buttons of the ways out. Each loses data, so each asks, and none is advised."""
    stack = view.find_service(outage.service).spec.stack
    for way in ways:
        label = as_sentence(way.step).removesuffix(".")
        question = f"{label}? {as_sentence(way.harm)}"
        if way.kind == "standby":
            verb, fields = "volume-takeover", {"volume": way.subject}
        elif way.kind == "failback":
            verb, fields = "volume-failback", {"volume": way.subject}
        elif way.kind == "backup":
            verb, fields = "backup-restore", {"service": way.subject}
        elif way.kind == "empty" and not any(" " in name for name in outage.data):
            verb, label, question = "volume-forget", "Start without its data", ""
            fields = {"volumes": " ".join(outage.data), "node": name_of(view, outage.node_id)}
        else:
            continue
        yield Button(verb=verb, label=label, fields=fields, stack=stack, question=question)
