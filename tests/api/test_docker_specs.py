"""The translation between Docker's spec of a service and ours."""

from copy import deepcopy

import pytest
from attrs import evolve

from meshswarm.api.docker.bodies import conformed
from meshswarm.api.docker.specs import changes
from meshswarm.api.docker.specs.shape import SECOND, SERVICE, file_id, network_id, with_defaults
from meshswarm.api.docker.swarm_networks import declaration
from meshswarm.api.docker.task_rows import service_row
from meshswarm.api.exchange import Unsupported
from meshswarm.errors import Invalid
from meshswarm.formats import codec
from meshswarm.model.autoscale import Autoscale
from meshswarm.model.file import FileKind, FileUse, Reload
from meshswarm.model.network import NetworkMode, NetworkUse, Port
from meshswarm.model.placement import Placement, Strategy
from meshswarm.model.resources import DeviceRequest
from meshswarm.model.rollout import RolloutPhase, UpdatePolicy
from meshswarm.model.service import HealthCheck, ServiceSpec, TaskSpec
from meshswarm.model.volume import Mount, MountKind
from meshswarm.model.volume_group import StandbyPolicy
from meshswarm.store.commands import PauseRollout, PutConfig, PutService, RemoveService
from meshswarm.store.topics.docker_objects import DeclareNetwork, PostService
from tests.support.fake_cluster import cluster_of, service, then

VIEW = then(
    cluster_of("n1"),
    PutConfig(name="motd", data=b"hello"),
    DeclareNetwork(network=declaration({"Name": "back", "Driver": "overlay"})),
)

FILE = {"Name": "motd", "UID": "7", "GID": "0", "Mode": 0o440}
FULL = {
    "Name": "shop_web",
    "Labels": {"com.docker.stack.namespace": "shop", "tier": "front"},
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "web:1",
            "Command": ["serve"],
            "Args": ["-v"],
            "Env": ["Z=1", 'A={{index .Service.Labels "tier"}}', "GONE"],
            "Init": False,
            "Hosts": ["10.0.0.1 db db.local"],
            "Isolation": "default",
            "Privileges": {"NoNewPrivileges": True},
            "Mounts": [{"Type": "bind", "Source": "/a", "Target": "/b", "Consistency": "cached"}],
            "Healthcheck": {"Test": ["CMD", "true"], "Interval": 2 * SECOND},
            "Configs": [
                {
                    "File": FILE,
                    "ConfigID": file_id(VIEW, FileKind.CONFIG, "motd"),
                    "ConfigName": "motd",
                }
            ],
            "Ulimits": [{"Name": "nofile", "Soft": 0, "Hard": 9}],
        },
        "Resources": {"Limits": {"MemoryBytes": 64 << 20}, "Reservations": {}},
        "Placement": {"Constraints": ["Node.Role == manager"]},
        "Networks": [{"Target": network_id("back"), "Aliases": ["www"]}],
        "LogDriver": {"Name": "none"},
        "ForceUpdate": 3,
        "Runtime": "container",
    },
    "Mode": {"Replicated": {"Replicas": 0}},
    "EndpointSpec": {
        "Mode": "vip",
        "Ports": [{"Name": "www", "Protocol": "tcp", "TargetPort": 80, "PublishMode": "ingress"}],
    },
}

DEPLOYED = ServiceSpec(
    name="shop_web",
    stack="shop",
    priority=5,
    update=UpdatePolicy(min_healthy_s=9.0, step=True),
    task=TaskSpec(
        image="web:1",
        entrypoint=(),
        environment={"A": "1"},
        ports=(Port(target=80, published=80, host_ip="127.0.0.1"),),
        mounts=(Mount(kind=MountKind.VOLUME, source="data", target="/data", external=True),),
        healthcheck=HealthCheck(test=("CMD", "true"), inherited=("timeout",)),
        placement=Placement(strategy=Strategy.BINPACK),
        devices=(DeviceRequest(kind="gpu", capabilities=("gpu",)),),
        files=(FileUse(kind=FileKind.CONFIG, source="motd", target="/motd"),),
        reload=Reload(signal="HUP"),
        networks=(NetworkUse(name="shop_default", endpoint={"mac_address": "02:00:00:00:00:01"}),),
        options={"shm_size": 5, "security_opt": ["apparmor=own", "no-new-privileges:true"]},
        pull_policy="always",
    ).pinned("sha256:" + "1" * 64),
)


def plain(name="web", **task):
    return {"Name": name, "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}, **task}}


def applied(view, command):
    return then(view, codec.decode(codec.encode(command), PostService))


def created(posted, view=VIEW):
    return applied(view, changes.creation(view, conformed(posted, SERVICE)[0])[0])


def only(view):
    (row,) = view.services.values()
    return row


def shown(view):
    return deepcopy(changes.shown_spec(view, only(view)))


def updated(view, posted):
    return applied(view, changes.update(view, only(view), conformed(posted, SERVICE)[0])[0])


def test_a_client_gets_back_what_it_posted():
    assert FULL == shown(created(FULL))


def test_what_was_posted_is_in_force():
    view = created(FULL)
    spec = only(view).spec
    task = spec.task
    assert ("shop", {"tier": "front"}, 0) == (spec.stack, spec.labels, spec.replicas)
    assert (("serve",), ("-v",)) == (task.entrypoint, task.command)
    assert ({"A": "front", "Z": "1"}, ("GONE",)) == (task.environment, task.unset_variables)
    assert {
        "extra_hosts": ["db:10.0.0.1", "db.local:10.0.0.1"],
        "security_opt": ["no-new-privileges"],
        "ulimits": {"nofile": {"soft": 0, "hard": 9}},
        "logging": {"driver": "none"},
    } == task.options
    assert [("/motd", 7, 0o440)] == [(use.target, use.uid, use.mode) for use in task.files]
    assert not task.mounts[0].create_host_path
    assert ["node.role==manager"] == [str(constraint) for constraint in task.constraints]
    assert (NetworkUse(name="back", aliases=("www",)),) == task.networks
    (port,) = service_row(view, only(view))["Endpoint"]["Ports"]
    assert ("www", task.ports[0].published) == (port["Name"], port["PublishedPort"])
    assert 30_000 <= port["PublishedPort"] < 32_768


@pytest.mark.parametrize(
    "view",
    [
        created(FULL),
        created(plain()),
        then(VIEW, PutService(spec=DEPLOYED)),
        then(VIEW, PutService(spec=service("shop_process", 1))),
    ],
    ids=["full", "plain", "deployed", "process"],
)
@pytest.mark.parametrize("as_seen", [dict, with_defaults])
def test_scaling_changes_nothing_else(view, as_seen):
    after = only(updated(view, as_seen(shown(view)) | {"Mode": {"Replicated": {"Replicas": 4}}}))
    assert (evolve(only(view).spec, replicas=4), 1) == (after.spec, after.revision)


def test_an_update_keeps_what_docker_cannot_say_even_in_the_parts_that_it_changes():
    view = then(VIEW, PutService(spec=DEPLOYED))
    posted, had = shown(view), only(view).spec
    container = posted["TaskTemplate"]["ContainerSpec"]
    container |= {"Image": "web:2", "Env": ["B=2"], "Privileges": {}, "ReadOnly": True}
    container["Mounts"][0]["ReadOnly"] = True
    posted["TaskTemplate"]["Networks"][0]["Aliases"] = ["www"]
    posted["TaskTemplate"]["Placement"] = {"MaxReplicas": 2}
    posted["EndpointSpec"]["Ports"][0]["PublishedPort"] = 81
    posted["UpdateConfig"]["Parallelism"] = 3
    task = evolve(
        had.task,
        image="web:2",
        environment={"B": "2"},
        options={"shm_size": 5, "security_opt": ["apparmor=own"], "read_only": True},
        mounts=(evolve(had.task.mounts[0], read_only=True),),
        networks=(evolve(had.task.networks[0], aliases=("www",)),),
        placement=Placement(strategy=Strategy.BINPACK, max_replicas_per_node=2),
        ports=(Port(target=80, published=81, host_ip="127.0.0.1"),),
    )
    expected = evolve(had, task=task, update=evolve(had.update, parallelism=3))
    assert expected == only(updated(view, posted)).spec
    assert not expected.task.image_digest


@pytest.mark.parametrize("digest", ["", "sha256:" + "1" * 64])
@pytest.mark.parametrize(("image", "respelled"), [("web", "web:latest"), ("docker.io/a:1", "a:1")])
def test_another_spelling_of_the_image_replaces_no_task(image, respelled, digest):
    spec = ServiceSpec(name="web", task=TaskSpec(image=image).pinned(digest))
    view = then(VIEW, PutService(spec=spec))
    posted = shown(view)
    posted["TaskTemplate"]["ContainerSpec"]["Image"] = f"{respelled}@{digest}".strip("@")
    assert spec == only(updated(view, posted)).spec


def test_neither_sorting_nor_the_fields_that_an_old_client_drops_replace_tasks():
    mounts = (*DEPLOYED.task.mounts, Mount(kind=MountKind.BIND, source="/a", target="/a"))
    spec = evolve(DEPLOYED, task=evolve(DEPLOYED.task, mounts=mounts))
    view = then(VIEW, PutService(spec=spec))
    posted = shown(view)
    container = posted["TaskTemplate"]["ContainerSpec"]
    container["Mounts"].reverse()
    container["Mounts"][0]["BindOptions"] = container["Privileges"] = {}
    assert only(view).spec == changes.update(view, only(view), posted, (1, 41))[0].spec
    task = changes.update(view, only(view), posted, (1, 44))[0].spec.task
    assert ["apparmor=own"] == task.options["security_opt"]
    assert not task.mounts[0].create_host_path


def test_a_change_by_another_client_shows_through_the_wording():
    view = created(FULL)
    spec = only(view).spec
    view = then(view, PutService(spec=evolve(spec, task=evolve(spec.task, environment={}))))
    expected = deepcopy(FULL)
    expected["TaskTemplate"]["ContainerSpec"]["Env"] = ["GONE"]
    assert expected == shown(view)


def test_each_update_has_a_new_version_and_only_a_forced_one_new_tasks():
    first = created(plain())
    same = updated(first, plain())
    forced = updated(same, plain(ForceUpdate=1))
    assert only(first).version < only(same).version < only(forced).version
    assert [1, 1, 2] == [only(view).revision for view in (first, same, forced)]


def test_a_rollback_swaps_the_whole_spec_with_the_previous_one():
    first = created(FULL)
    with pytest.raises(Invalid, match="does not have a previous spec"):
        changes.rollback(first, only(first))
    second = updated(first, plain("shop_web"))
    assert FULL == service_row(second, only(second))["PreviousSpec"]
    third = applied(second, changes.rollback(second, only(second)))
    row = service_row(third, only(third))
    assert (only(first).spec, 1) == (only(third).spec, only(third).revision)
    assert (FULL, shown(second)) == (row["Spec"], row["PreviousSpec"])
    assert "rollback_started" == row["UpdateStatus"]["State"]
    assert not then(third, RemoveService(service_id=only(third).id)).posted_services


def test_a_rollback_after_a_deploy_returns_to_the_earlier_tasks():
    newer = evolve(DEPLOYED, task=evolve(DEPLOYED.task, user="7"))
    view = then(VIEW, PutService(spec=DEPLOYED), PutService(spec=newer))
    assert only(applied(view, changes.rollback(view, only(view)))).spec.task.user is None


def test_a_standby_survives_updates_and_rollbacks():
    view = updated(created(plain()), plain(ForceUpdate=1))
    view = then(view, PutService(spec=evolve(only(view).spec, standby=StandbyPolicy())))
    after = updated(view, plain(ForceUpdate=2)), applied(view, changes.rollback(view, only(view)))
    assert [StandbyPolicy()] * 2 == [only(state).spec.standby for state in after]


def test_only_an_update_without_changes_ends_a_pause_by_hand():
    view = updated(created(plain()), plain(ForceUpdate=1))
    view = then(view, PauseRollout(service_id=only(view).id))
    scaled = updated(view, shown(view) | {"Mode": {"Replicated": {"Replicas": 4}}})
    phases = [later.rollouts[only(view).id].phase for later in (scaled, updated(view, shown(view)))]
    assert [RolloutPhase.PAUSED, RolloutPhase.UPDATING] == phases


def test_a_key_of_the_user_is_not_taken_for_a_field_of_that_name():
    posted = shown(created(FULL))
    container = posted["TaskTemplate"]["ContainerSpec"]
    container |= {"Ulimits": [{"Name": "files", "Soft": 1, "Hard": 2}], "Env": ["ports=1"]}
    assert posted == shown(updated(created(FULL), posted))


def test_the_network_host_is_a_mode():
    view = created(plain(Networks=[{"Target": "host"}]))
    assert NetworkMode.HOST is only(view).spec.task.network_mode


def with_container(**fields):
    return plain(ContainerSpec={"Image": "web:1", **fields})


def with_port(mode="vip", name="web"):
    ports = [{"TargetPort": 80, "PublishedPort": 80}]
    return plain(name) | {"EndpointSpec": {"Mode": mode, "Ports": ports}}


@pytest.mark.parametrize(
    ("posted", "words"),
    [
        (plain("a.b"), "valid as a DNS name"),
        ({"Name": "web"}, "image reference must be provided"),
        (with_container(Image="example.org/Web:1"), "not a valid repository/tag"),
        (with_container(Image="web::"), "not a valid repository/tag"),
        (with_container(Image="web-:1"), "not a valid repository/tag"),
        (plain(Runtime="plugin"), "Runtime must be one of container"),
        (plain(Networks=[{"Target": "front"}]), "network front not found"),
        (plain(Placement={"Constraints": ["disk"]}), "is not a constraint"),
        (plain(Resources={"Limits": {"MemoryBytes": 5}}), "invalid memory value"),
        (plain() | {"Mode": {"Global": {}, "GlobalJob": {}}}, "only one service mode"),
        (plain() | {"UpdateConfig": {"MaxFailureRatio": 2}}, "must be from 0 to 1"),
        (with_container(Env=["A={{.Task.Nothing}}"]), "there is no placeholder"),
        (with_container(Configs=[{"ConfigName": "motd", "File": FILE}]), "config not found: motd"),
        (with_container(DNSConfig={"Nameservers": ["dns"]}), "is not an IP address"),
        (with_port("dnsrr"), "does not go with dnsrr"),
        (with_port(), "port '80' is already in use by service 'first'"),
    ],
)
def test_what_cannot_run_is_refused(posted, words):
    with pytest.raises(Invalid, match=words):
        created(posted, created(with_port(name="first")))


@pytest.mark.parametrize(
    ("posted", "words"),
    [
        (plain(Placement={"Preferences": [{"Spread": {"SpreadDescriptor": "a"}}]}), "Preferences"),
        (plain(Placement={"Platforms": [{"OS": "a"}, {"OS": "b"}]}), "n1 has none of them"),
        (with_container(Mounts=[{"Type": "volume", "Target": "data"}]), "tasks will fail"),
        (with_container(Privileges={"CredentialSpec": {"File": "a"}}), "CredentialSpec"),
        (plain(Networks=[{"Target": "host"}, {"Target": "back"}]), "others have no effect"),
    ],
)
def test_what_has_no_effect_gets_a_warning(posted, words):
    (warning,) = changes.creation(VIEW, conformed(posted, SERVICE)[0])[1]
    assert words in warning


@pytest.mark.parametrize("change", [{"Name": "other"}, {"Mode": {"Global": {}}}])
def test_name_and_mode_never_change(change):
    with pytest.raises(Unsupported):
        updated(created(plain()), plain() | change)


def test_a_plain_process_gets_no_image():
    view = then(VIEW, PutService(spec=service("shop_web", 1)))
    with pytest.raises(Invalid, match="plain processes, which have no image"):
        updated(view, plain("shop_web"))


def test_updates_keep_autoscaling_and_may_set_the_replicas():
    setting = Autoscale(max=9)
    view = created(plain())
    view = then(view, PutService(spec=evolve(only(view).spec, autoscale=setting)))
    posted = shown(view) | {"Labels": {"a": "b"}, "Mode": {"Replicated": {"Replicas": 5}}}
    spec = only(updated(view, posted)).spec
    assert (spec.autoscale, spec.replicas, spec.labels) == (setting, 5, {"a": "b"})


def test_a_preference_for_start_first_is_shown_and_can_be_ended():
    update = UpdatePolicy(prefers_start_first=True)
    spec = ServiceSpec(name="web", task=TaskSpec(image="web:1"), update=update)
    view = then(VIEW, PutService(spec=spec))
    posted = shown(view)
    assert posted["UpdateConfig"]["Order"] == "start-first"
    assert only(updated(view, posted)).spec.update == update
    posted["UpdateConfig"]["Order"] = "stop-first"
    assert only(updated(view, posted)).spec.update == UpdatePolicy()
