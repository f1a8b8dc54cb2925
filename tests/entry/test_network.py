"""All stacks share the entry's network, so it has none of their short names."""

from meshswarm.entry.services import NETWORK
from meshswarm.model.entry import ENTRY
from meshswarm.model.network import DEFAULT_POOL, Wire
from meshswarm.network.outlook import Outlook
from meshswarm.network.routes import routes_of
from meshswarm.network.zones import zones_of
from meshswarm.store.commands import PutService
from tests.support.fake_cluster import then
from tests.support.wired import member, settled, wired


def test_services_have_only_their_full_names_in_the_network_of_the_entry() -> None:
    view = wired(Wire(address="10.0.0.1", pool=DEFAULT_POOL, mtu=1_450))
    specs = (member(f"{stack}_web", NETWORK, stack=stack) for stack in ("shop", "blog"))
    routes = routes_of(settled(then(view, *(PutService(spec=spec) for spec in specs))))
    (me,) = routes.nodes.values()
    zone = zones_of(Outlook(routes=routes, me=me))[ENTRY]
    assert {"shop_web", "blog_web"} == {name.partition(".")[0] for name in zone.names}
