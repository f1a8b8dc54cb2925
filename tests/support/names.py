"""The names of a small shop, and queries for them."""

from typing import Any

import dns.message
import dns.rcode
from attrs import evolve

from meshswarm.network.served import Asker, Name, Served, Zone

ASKER = "127.0.0.1"
"""The source address of the task that asks."""

WEB = Name(tasks=("10.0.1.1", "10.0.1.2"), virtual=("10.0.15.1",))
MANY = tuple(f"10.0.2.{number}" for number in range(100))

SHOP = Served(
    zones={
        "front": Zone(
            subnet="10.0.0.0/20",
            names={
                "web": WEB,
                "web.shop": WEB,
                "tasks.web.shop": Name(tasks=WEB.tasks),
                "db": Name(virtual=("10.0.15.2",)),
                "many": Name(tasks=MANY),
                "idle": Name(),
                "me": Name(tasks=("10.0.1.9",), virtual=("10.0.15.3",), selves=("10.0.1.9",)),
            },
            pointers={"10.0.1.1": "web.1.shop", "10.0.1.2": "long" * 20},
        ),
        "back": Zone(
            subnet="10.0.16.0/20", internal=True, names={"db.shop": Name(virtual=("10.0.31.1",))}
        ),
        "other": Zone(
            subnet="10.0.32.0/20",
            names={"hidden": Name(tasks=("10.0.33.1",))},
            pointers={"10.0.33.1": "hidden"},
        ),
    },
    askers={ASKER: Asker(addresses={"front": "10.0.1.9", "back": "10.0.17.9"}, stack="shop")},
)


def with_asker(**changes: Any) -> Served:
    return evolve(SHOP, askers={ASKER: evolve(SHOP.askers[ASKER], **changes)})


def query(name: str, kind: str = "A", **options: Any) -> bytes:
    return dns.message.make_query(name, kind, id=4711, **options).to_wire()


def said(response: bytes) -> str:
    """Return the sorted records of a response, or else its code."""
    message = dns.message.from_wire(response)
    assert 4711 == message.id
    records = sorted(str(record) for records in message.answer for record in records)
    return " ".join(records) or dns.rcode.to_text(message.rcode())
