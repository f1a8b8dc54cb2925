"""Every field of a spec is classified, and a limited key cannot set one that is not."""

from typing import get_args, get_type_hints

import attrs
import pytest

from meshswarm.errors import Denied
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.network import Port
from meshswarm.model.stack import StackSpec
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import PutService
from meshswarm.store.guards.specs import FIELDS, Reach
from meshswarm.store.view import View
from tests.support.builders import service_spec


def classes_in(kind):
    if isinstance(kind, type) and attrs.has(kind):
        return {kind}.union(*map(classes_in, get_type_hints(kind).values()))
    return set().union(*map(classes_in, get_args(kind)))


@pytest.mark.parametrize("kind", sorted(classes_in(StackSpec), key=str), ids=lambda x: x.__name__)
def test_each_field_of_a_spec_is_classified(kind):
    """Add a new field to `store.guards.specs`, and its check unless it concerns no one else."""
    reach = FIELDS.get(kind, Reach())
    assert {field.name for field in attrs.fields(kind)} == reach.names
    assert set(reach.own.split()).isdisjoint(f"{reach.stacks} {reach.host}".split())


def test_a_limited_key_leaves_an_unclassified_field_at_its_default(monkeypatch):
    monkeypatch.setitem(FIELDS, Port, Reach("target published protocol is_ingress"))
    shop = Access(role=AccessRole.DEPLOY, stacks=("shop",), powers=("process",))

    def put(**fields):
        return PutService(spec=service_spec("shop_web", ports=(Port(target=80, **fields),)))

    check_command(put(), "ci", shop, View())
    with pytest.raises(Denied, match="shop_web sets `host_ip`"):
        check_command(put(host_ip="127.0.0.1"), "ci", shop, View())
