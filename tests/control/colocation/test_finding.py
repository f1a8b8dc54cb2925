"""The reasons for which the services of a file are co-located."""

import pytest
from attrs import evolve

from meshswarm.control.colocation.finding import groups_of
from tests.support.one_host import stack_of

SUBNET = "networks: {default: {ipam: {config: [{subnet: 172.28.5.0/24}]}}}"
BRIDGE = "networks: {default: {driver_opts: {com.docker.network.bridge.name: br0}}}"
PROXY = "networks: {proxy: {external: true}}"
HOST = "network_mode: host"
DATA = "volumes: ['/srv/data:/data']"


def colocated(*stacks):
    specs = [spec for stack in stacks for spec in stack.services]
    return {
        " ".join(group.names).replace("shop_", ""): group.reasons() for group in groups_of(specs)
    }


@pytest.mark.parametrize(
    ("top", "web", "db", "reason"),
    [
        ("", DATA, DATA, "share the path /srv/data"),
        ("", "volumes: ['/srv/data/up/:/up:ro']", DATA, "share the path /srv/data"),
        ("", "volumes: ['/srv:/srv:ro']", DATA, "share the path /srv/data"),
        ("", "volumes: ['/srv/data/db.sock:/s']", DATA, "share the path /srv/data"),
        (SUBNET, "", "", "are in the network shop_default, which `ipam` keeps within one host"),
        (BRIDGE, "", "", "which `driver_opts` keeps within one host"),
        ("networks: {default: {enable_ipv6: true}}", "", "", "`enable_ipv6` keeps within one host"),
        (PROXY, "networks: [proxy]", "networks: [proxy]", "made by hand and ends at its host"),
        ("", HOST, HOST, "meet in the host's network"),
        ("", HOST, "ports: ['127.0.0.1:8080:80']", "meet at ports of their host"),
        ("", "extra_hosts: ['host:host-gateway']", HOST, "meet at ports of their host"),
    ],
)
def test_services_that_count_on_one_host_are_colocated(top, web, db, reason):
    ((names, said),) = colocated(stack_of(top, web=web, db=db)).items()
    assert (names, said.endswith(reason)) == ("db web", True)


@pytest.mark.parametrize(
    ("web", "db"),
    [
        ("", ""),
        ("volumes: ['/srv/database:/data']", DATA),
        ("volumes: ['/srv/data:/data:ro']", "volumes: ['/srv/data:/data:ro']"),
        ("volumes: ['/:/host:ro']", DATA),
        *(
            (f"volumes: ['{p}:{p}']",) * 2
            for p in ("/etc/localtime", "/run/docker.sock", "/dev/dri")
        ),
        (f"{DATA}, x-meshswarm: {{volumes: {{shared_paths: [/srv]}}}}", DATA),
        (f"{DATA}, x-meshswarm: {{placement: {{together: false}}}}", DATA),
        (f"{DATA}, deploy: {{mode: global}}", DATA),
        (f"{HOST}, deploy: {{replicas: 3}}", HOST),
        (HOST, "ports: ['8080:80']"),
    ],
)
def test_other_services_are_not(web, db):
    assert colocated(stack_of(web=web, db=db)) == {}


def test_a_network_by_hand_colocates_stacks_unless_a_stack_defines_it():
    shop, edge = (stack_of(PROXY, name, web="networks: [proxy]") for name in ("shop", "edge"))
    assert list(colocated(shop, edge)) == ["edge_web web"]
    maker = stack_of("networks: {proxy: {name: proxy}}", "maker", web="networks: [proxy]")
    assert colocated(shop, edge, maker) == {}


def test_a_group_takes_in_the_services_that_the_scheduler_keeps_beside_a_member():
    stack = stack_of(
        "volumes: {logs: {}, cache: {}}",
        db=DATA,
        web="volumes: ['/srv/data:/data', 'logs:/logs']",
        shipper="volumes: ['logs:/logs']",
        sidecar="network_mode: 'service:db'",
        one="volumes: ['cache:/cache']",
        other="volumes: ['cache:/cache']",
    )
    assert list(colocated(stack)) == ["db shipper sidecar web", "one other"]


@pytest.mark.parametrize(
    ("name", "reasons"), [("host", ["meet in the host's network"]), ("bridge", []), ("none", [])]
)
def test_the_engines_own_networks_were_not_made_by_hand(name, reasons):
    top, inside = f"networks: {{own: {{external: true, name: {name}}}}}", "networks: [own]"
    shop = stack_of(top, one=inside, two=inside, many=f"{inside}, deploy: {{replicas: 2}}")
    groups = groups_of([*shop.services, *stack_of(top, "bank", web=inside).services])
    assert [(group.names, group.reasons()) for group in groups] == [
        (("shop_one", "shop_two"), reason) for reason in reasons
    ]


def test_services_without_a_stack_are_colocated_only_within_the_stack_of_their_names():
    stacks = (stack_of("", name, a="network_mode: host", b="network_mode: host") for name in "xy")
    loose = [evolve(service, stack=None) for stack in stacks for service in stack.services]
    assert [group.names for group in groups_of(loose)] == [("x_a", "x_b"), ("y_a", "y_b")]
