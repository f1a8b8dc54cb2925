"""The end of a deploy: one document for programs, and the addresses for people."""

import json
from collections import Counter

import pytest
from attrs import evolve
from ruamel.yaml import YAML

from meshswarm.actions.stacks.addresses import addresses_of
from meshswarm.cli.main import main
from meshswarm.entry.routing import sources_of
from meshswarm.errors import OutcomeUnknown, Unavailable
from meshswarm.features.entry.decide.traefik import service_of
from meshswarm.model.entry import ENTRY, EntrySettings, EntryStatus
from meshswarm.model.node import NodeState
from meshswarm.model.service import RuntimeKind
from meshswarm.store.commands import PutConfig, PutService, PutStack
from meshswarm.store.topics.entry import ConfigureEntry
from tests.support.fake_cluster import FakeClient, cluster_of, running, then
from tests.support.turn_limit import expire_by_turns

WEB = "web: {image: 'web:1'}"
CRASH = "web: {image: 'web:1', command: [crash], deploy: {update_config: {failure_action: %s}}}"


class Shop(FakeClient):
    """Four nodes at 127.0.1.1 to 127.0.1.4, and a user who deploys the stack `shop`."""

    def __init__(self, file, capsys):
        view = cluster_of("n1", "n2", "n3", "n4")
        for node in view.sorted_nodes():
            found = evolve(
                node.description,
                runtimes=(RuntimeKind.DOCKER,),
                addresses=(f"127.0.1.{node.name[1]}",),
            )
            view = evolve(view, nodes=view.nodes.set(node.id, evolve(node, description=found)))
        super().__init__(view)
        self.on_change, self.file, self.capsys = running, file, capsys

    def enable_entry(self):
        settings = EntrySettings(https_port=8443)
        self.view = then(
            self.view,
            ConfigureEntry(settings=settings),
            PutConfig(name=ENTRY, data=b""),
            PutService(spec=service_of(settings)),
        )

    async def entry_status(self, node_id):
        sources = sources_of(self.view.services.values())
        return EntryStatus(seen={source.id: source.labelled.digest for source in sources})

    def deploy(self, services, *arguments):
        self.file.write_text(f"name: shop\nservices: {{{services}}}")
        self.capsys.readouterr()
        command = ["deploy", str(self.file), "--resolve-image", "never", *arguments]
        return main(command, self.connect), self.capsys.readouterr()

    def rows(self, services, *arguments):
        code, printed = self.deploy(services, "-o", "json", *arguments)
        return code, json.loads(printed.out)

    def addresses(self, services):
        return [address["address"] for address in self.rows(services)[1][0]["addresses"]]


@pytest.fixture
def shop(tmp_path, capsys):
    return Shop(tmp_path / "compose.yml", capsys)


def test_a_release_is_a_list_of_effects_with_its_changes_and_outcome(shop):
    shop.deploy(f"{WEB}, db: {{image: db}}, old: {{image: old}}")
    code, rows = shop.rows("web: {image: 'web:2', environment: {KEY: hidden}}, db: {image: db}")
    common = {"addresses": [], "reasons": [], "stack": "shop", "outcome": "deployed"}
    common |= {"revision": 2, "error": None}
    common["warnings"] = rows[0]["warnings"]
    assert "shop_default does not span hosts" in common["warnings"][0]
    changes = [
        {"field": "image", "verb": "changed", "old": "web:1", "new": "web:2"},
        {"field": "environment KEY", "verb": "added", "old": None, "new": None},
    ]
    assert code == 0
    assert ["shop"] * 3 == [row.pop("verdict")["stack"] for row in rows]
    assert rows == [
        {"name": "shop_db", "effect": "unchanged", "changes": [], **common},
        {"name": "shop_old", "effect": "removed", "changes": [], **common},
        {"name": "shop_web", "effect": "updated", "changes": changes, **common},
    ]


def test_yaml_has_the_same_document(shop):
    shop.deploy(WEB)
    assert YAML(typ="safe").load(shop.deploy(WEB, "-o", "yaml")[1].out) == shop.rows(WEB)[1]


def test_a_job_has_its_changes_without_the_values_of_variables(shop):
    job = "dump: {image: db, environment: {KEY: %s}, triggers: {schedule: [{cron: '0 %d * * *'}]}}"
    shop.deploy(f"{WEB}}}\njobs: {{{job % ('hidden', 3)}")
    _, [dump, _] = shop.rows(f"{WEB}}}\njobs: {{{job % ('secret', 4)}")
    assert [change["new"] for change in dump["changes"]] == [None, "0 4 * * *"]


def test_a_detached_deploy_is_only_accepted(shop):
    code, [row] = shop.rows(WEB, "--detach")
    assert (code, row["effect"], row["outcome"]) == (0, "created", "accepted")


@pytest.mark.parametrize(
    ("action", "code", "outcome"), [("pause", 1, "failed"), ("rollback", 9, "rolled_back")]
)
def test_a_failed_release_has_its_error_and_what_it_tried(shop, action, code, outcome):
    shop.deploy(WEB)
    ended, [row] = shop.rows(CRASH % action)
    assert (ended, row["outcome"], row["error"]["code"]) == (code, outcome, outcome)
    assert "command" in [change["field"] for change in row["changes"]]


def test_a_stack_that_is_rolled_back_reports_the_revision_that_failed(shop):
    shop.deploy(WEB)
    code, [row] = shop.rows(CRASH % "pause", "--rollback-on-failure")
    assert (code, row["outcome"], row["revision"]) == (9, "rolled_back", 2)
    assert row["error"]["message"].startswith("stack shop was rolled back to revision 1: ")


def test_the_error_of_a_release_quotes_its_task_and_the_history_does_not(shop):
    def with_output(view):
        view = running(view)
        for task in view.tasks.values():
            if task.status.message:
                status = evolve(task.status, message="its health check failed: hunter2")
                view = evolve(view, tasks=view.tasks.set(task.id, evolve(task, status=status)))
        return view

    shop.deploy(WEB)
    shop.on_change = with_output
    _, [row] = shop.rows(CRASH % "pause", "--rollback-on-failure")
    assert "shop_web.1: its health check failed: hunter2" in row["error"]["details"]
    assert shop.view.stack_revisions["shop/2"].reason.endswith("its health check failed")


def test_a_timeout_has_the_reasons_of_the_service_that_waits(shop, monkeypatch):
    shop.deploy(WEB)
    shop.on_change = None
    expire_by_turns(monkeypatch, 0.05)
    code, [db, web] = shop.rows(f"{WEB}, db: {{image: db}}", "--timeout", "0.05")
    assert (code, db["outcome"], web["reasons"]) == (8, "timeout", [])
    assert db["reasons"] == db["error"]["details"] != []


def test_a_refusal_lists_the_services_of_the_file_without_an_effect(shop):
    shop.deploy("db: {image: db}")
    code, [row] = shop.rows(WEB)
    assert (code, row["name"], row["effect"], row["revision"]) == (6, "shop_web", None, None)
    assert (row["outcome"], row["error"]["code"]) == ("refused", "conflict")


def test_a_file_that_cannot_be_read_gives_one_row_without_a_name(shop):
    code, [row] = shop.rows("web: {imag: x}")
    assert (code, row["name"], row["stack"], row["outcome"]) == (3, None, None, "refused")
    assert "imag" in json.dumps(row["error"])


@pytest.mark.parametrize(
    ("error", "code", "outcome"),
    [
        (Unavailable("no leader"), 7, "refused"),
        (OutcomeUnknown("no answer"), 7, "unknown"),
        (KeyboardInterrupt(), 130, "interrupted"),
    ],
)
def test_a_proposal_without_an_answer_is_reported(shop, monkeypatch, error, code, outcome):
    async def propose(command):
        assert isinstance(command, PutStack)
        raise error

    monkeypatch.setattr(shop, "propose", propose)
    ended, [row] = shop.rows(WEB)
    assert (ended, row["outcome"], row["effect"]) == (code, outcome, None)


def test_a_cluster_that_is_lost_during_the_wait_leaves_the_outcome_unknown(shop):
    def lose(view):
        shop.unreachable = Unavailable("no leader")
        return view

    shop.on_change = lose
    code, [row] = shop.rows(WEB)
    assert (code, row["outcome"], row["effect"]) == (7, "unknown", "created")


def test_people_see_a_few_addresses_and_programs_get_all(shop):
    web = "web: {image: web, ports: ['8080:80']}"
    said = shop.deploy(web)[1].err.splitlines()
    first = "127.0.1.1:8080 on n1, 127.0.1.2:8080 on n2, 127.0.1.3:8080 on n3"
    assert said[-2] == f"shop_web answers at {first} and 1 more"
    assert said[-1].startswith("shop survives the loss of any one server")
    assert shop.addresses(web) == [f"127.0.1.{number}:8080" for number in range(1, 5)]


def test_a_port_of_a_task_is_named_on_its_node_as_the_node_chose_it(shop):
    def publishing(view):
        view = running(view)
        for task in view.tasks.values():
            ports = ("0.0.0.0:32768->80/tcp", "[::]:32768->80/tcp", "[::1]:53->53/udp")
            status = evolve(task.status, published=ports)
            view = evolve(view, tasks=view.tasks.set(task.id, evolve(task, status=status)))
        return view

    shop.on_change = publishing
    on_n2 = "deploy: {placement: {constraints: [node.id == idn2]}}"
    said = shop.deploy(f"web: {{image: web, ports: ['80', '53/udp'], {on_n2}}}")[1].err.splitlines()
    assert said[-3] == "shop_web answers at 127.0.1.2:32768 on n2, [::1]:53/udp on n2"


def test_a_node_that_is_down_has_no_address(shop):
    shop.deploy("web: {image: web, ports: ['8080:80'], scale: 2}")
    down = evolve(shop.view.find_node("n1"), state=NodeState.DOWN)
    shop.view = evolve(shop.view, nodes=shop.view.nodes.set(down.id, down))
    found = [address.address for address in addresses_of(shop.view, "shop")["shop_web"]]
    assert found == [f"127.0.1.{number}:8080" for number in (2, 3, 4)]


def labelled(rule):
    router = "traefik.http.routers.r"
    port = "traefik.http.services.s.loadbalancer.server.port=80"
    return f'labels: ["{router}.rule={rule}", {router}.entrypoints=web, {port}]'


@pytest.mark.parametrize(
    ("routed", "urls"),
    [
        ("x-meshswarm: {http: {host: shop.test, tls: self-signed}}", ["https://shop.test:8443"]),
        ("x-meshswarm: {http: {host: shop.test, path: /api}}", ["http://shop.test/api"]),
        (
            labelled("Host(`a.test`) || Host(`b.test`) && PathPrefix(`/api`)"),
            ["http://a.test", "http://b.test/api"],
        ),
        (labelled("Host(`a.test`) && !PathPrefix(`/admin`)"), ["http://a.test"]),
        (labelled("Path(`/up`)"), [f"http://127.0.1.{number}/up" for number in range(1, 5)]),
        (labelled("HostRegexp(`a+`)"), []),
    ],
)
def test_routes_of_the_entry_are_urls(shop, routed, urls):
    web = f"web: {{image: web, {routed}}}"
    assert shop.addresses(web) == []
    shop.enable_entry()
    assert shop.addresses(web) == urls


@pytest.mark.parametrize(("scale", "questions"), [(1, 3), (0, 1)])
def test_a_deploy_ends_only_once_the_entries_have_the_tasks_that_serve(shop, scale, questions):
    asked, status_of = Counter(), shop.entry_status

    async def late_status(node_id):
        asked[node_id] += 1
        status = await status_of(node_id)
        return evolve(status, unserved=tuple(status.seen) if asked[node_id] < 3 else ())

    shop.enable_entry()
    shop.view, shop.entry_status = running(shop.view), late_status
    routed = labelled("Host(`a.test`)")
    code, _ = shop.deploy(f"web: {{image: web, scale: {scale}, ports: [80], {routed}}}")
    assert (0, {questions}) == (code, set(asked.values()))


def test_a_service_without_a_serving_task_has_no_address(shop):
    shop.deploy("web: {image: web, ports: ['8080:80'], scale: 0}")
    assert {} == addresses_of(shop.view, "shop")
