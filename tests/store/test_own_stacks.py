"""A key that is limited to stacks reads no row of another stack."""

from attrs import evolve

from meshswarm.formats import codec
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.file import OWNER_LABEL
from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import RevisionNote
from meshswarm.store.commands import PutConfig, PutStack
from meshswarm.store.feed import delta_of
from meshswarm.store.guards.own_stacks import own_delta
from meshswarm.store.guards.variables import readable_view
from meshswarm.store.view import Table
from meshswarm.store.view_encoding import view_slices
from tests.support.builders import node, service_spec
from tests.support.model_world import ModelWorld

KEY = Access(role=AccessRole.DEPLOY, stacks=("shop",))


def test_views_and_deltas_have_only_the_keys_stacks():
    world = ModelWorld(node("n1"))
    for stack in ("shop", "shop_two"):
        spec = evolve(service_spec(f"{stack}_web", environment={"A": f"<{stack}>"}), stack=stack)
        world.propose(PutConfig(name=f"{stack}_file", data=f"<{stack}>".encode()))
        world.propose(PutStack(spec=StackSpec(name=stack, services=(spec,)), note=RevisionNote()))
    world.settle()
    view, tables = world.view, frozenset(Table)
    keys = [
        (table, key) for table in tables - {Table.REVISIONS} for key in getattr(view, table.value)
    ]
    delta = codec.encode(own_delta(delta_of(view, keys, tables), view, KEY))
    for data in (delta, b"".join(view_slices(readable_view(view, KEY), tables))):
        assert [b"<shop>"] == [x for x in (b"<shop>", b"<shop_two>", b"shop_two_web") if x in data]


def test_a_node_names_only_the_containers_of_compose_for_the_keys_stacks():
    found, n1 = {"own-1": "shop_web", "other-1": "shop_two_web"}, node("n1")
    facts = evolve(n1.description, second_writers=found, compose_doubles=found)
    world = ModelWorld(n1)
    for stack in ("shop", "shop_two"):
        spec = evolve(service_spec(f"{stack}_web"), stack=stack)
        world.propose(PutStack(spec=StackSpec(name=stack, services=(spec,)), note=RevisionNote()))
    view = evolve(world.view, nodes=world.view.nodes.set(n1.id, evolve(n1, description=facts)))
    seen = readable_view(view, KEY).nodes[n1.id].description
    assert {"own-1": "shop_web"} == seen.second_writers == seen.compose_doubles


def test_the_files_of_a_stack_with_a_longer_name_are_hidden_before_its_first_deploy_ends():
    world = ModelWorld(node("n1"))
    for stack in ("shop", "shop_two"):
        world.propose(PutConfig(name=f"{stack}_file", data=b"", labels={OWNER_LABEL: stack}))
    assert ["shop_file"] == list(readable_view(world.view, KEY).configs)
