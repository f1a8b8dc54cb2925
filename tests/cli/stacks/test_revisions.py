"""Stacks have revisions: their history, differences and rollbacks, with the real controllers."""

import io
import json
import re
import subprocess

import pytest
from attrs import evolve

from meshswarm.model.file import FileKind
from meshswarm.model.network import Port
from meshswarm.reports.problems.services import of_releases
from meshswarm.store.commands import PutConfig, PutSecret, PutService, PutStack
from meshswarm.store.lookups.stack_revisions import revisions_of
from meshswarm.store.view import View
from tests.support.builders import service_spec
from tests.support.fake_cluster import running, then
from tests.support.released_shop import PROCESS, Shop
from tests.support.turn_limit import expire_by_turns

GOES_BACK = "--rollback-on-failure"


@pytest.fixture
def shop(tmp_path, capsys):
    return Shop(tmp_path, capsys)


def test_the_history_has_message_commit_and_outcome_but_no_secret(shop):
    git = ["git", "-C", str(shop.folder), "-c", "user.name=a", "-c", "user.email=a@localhost"]
    subprocess.run([*git, "init", "-q"], check=True)
    subprocess.run([*git, "commit", "-q", "--allow-empty", "-m", "first"], check=True)
    head = subprocess.check_output([*git, "rev-parse", "HEAD"], text=True).strip()
    assert shop.deploy(1, "-m", "open the shop", key="hunter2") == 0, shop.err
    shop.released(1, key="hunter2")  # the same file again makes no revision
    assert shop.run("stack", "history", "shop", "-o", "json") == 0
    [row] = json.loads(shop.out)
    assert (row["message"], row["commit"], row["outcome"]) == ("open the shop", head, "succeeded")
    assert shop.run("stack", "history", "shop", "1") == 0
    assert "shop_worker" in shop.out
    assert "hunter2" not in shop.out
    assert shop.run("stack", "history", "shop", "2") == 5


@pytest.mark.parametrize("verb", ["history", "rollback"])
def test_revisions_that_are_hidden_from_a_key_are_a_refusal(shop, verb):
    shop.released(1)
    shop.client.view = evolve(shop.client.view, stack_revisions=View().stack_revisions)
    assert shop.run("stack", verb, "shop") == 4
    assert "this key is limited to other stacks" in shop.err


def test_a_diff_names_what_changed_without_values(shop):
    shop.released(1)
    shop.released(2, web="faster", key="two", more=f"mail: {{{PROCESS}, command: [send]}}")
    assert shop.run("stack", "diff", "shop", "1", "2") == 0
    lines = shop.out.splitlines()
    assert "  command serve -> faster" in lines
    assert "  environment VERSION changed" in lines
    named = {"service shop_mail added", "job shop_report changed", "secret shop_key changed"}
    assert named <= set(lines)


def test_a_rollback_restores_everything_in_one_command_but_runs_no_migration(shop):
    shop.released(1)
    shop.released(2, more=f"mail: {{{PROCESS}, command: [send]}}")
    assert shop.run("service", "scale", "shop_worker=3") == 0
    migrations, proposed = shop.tasks_of("migrate"), len(shop.client.proposed)
    assert shop.run("stack", "rollback", "shop") == 0, shop.err
    assert "shop_migrate has completed, so it keeps its version" in shop.err
    view = shop.client.view
    assert len(shop.client.proposed) == proposed + 1
    assert [shop.version_of(name) for name in ("web", "worker", "migrate")] == ["1", "1", "2"]
    assert view.find_job("shop_report").spec.service.task.environment == {"VERSION": "1"}
    assert view.configs["shop_page"].data == b"page 1"
    assert view.service_named("shop_mail") is None
    assert view.find_service("shop_worker").spec.replicas == 3
    assert shop.tasks_of("migrate") == migrations


def test_each_rollback_goes_further_back(shop):
    shop.released(1, 2, 3)
    for version in ("2", "1"):
        assert shop.run("stack", "rollback", "shop") == 0, shop.err
        assert shop.version_of("web") == version
    assert shop.run("stack", "rollback", "shop") == 6
    assert shop.run("stack", "rollback", "shop", "--to", "3") == 0
    assert shop.version_of("web") == "3"


@pytest.mark.parametrize("bad", [{"web": "crash"}, {"migrate": "crash"}])
def test_a_failed_deploy_returns_as_a_whole_and_exits_with_9(shop, bad):
    shop.released(1)
    assert shop.deploy(2, **bad) == 9, shop.err
    assert "shop_migrate has run, and its changes to the data remain" in shop.err
    assert shop.err.endswith("restore a backup: meshswarm help restore\n")
    assert "stack shop was rolled back to revision 1" in shop.err
    assert [shop.version_of(name) for name in ("web", "worker")] == ["1", "1"]
    assert shop.version_of("migrate") == ("1" if "migrate" in bad else "2")
    shop.rest()
    assert shop.outcomes == ["succeeded", "rolled_back", "succeeded"]


def test_a_first_deploy_has_nothing_to_return_to_and_does_not_mention_it(shop):
    assert shop.deploy(1, web="crash") == 1
    assert shop.deploy(2) == 0, shop.err
    assert "rolled back" not in shop.err


def test_a_failed_deploy_keeps_the_changes_by_hand(shop):
    shop.released(1)
    assert shop.run("service", "update", "shop_worker", "--env-add", "VERSION=hand") == 0
    assert shop.deploy(2, web="crash") == 9, shop.err
    assert [shop.version_of(name) for name in ("web", "worker")] == ["1", "hand"]


def test_a_failed_deploy_mentions_no_migration_that_it_has_not_changed(shop):
    shop.released(1)
    assert shop.deploy(1, web="crash") == 9, shop.err
    assert "has run" not in shop.err


def test_a_failed_deploy_returns_without_a_client_also_for_a_new_service(shop):
    shop.released(1)
    assert shop.deploy(2, "-d", more=f"mail: {{{PROCESS}, command: [crash]}}") == 0, shop.err
    shop.rest(60)
    assert shop.outcomes == ["succeeded", "rolled_back", "succeeded"]
    assert shop.client.view.service_named("shop_mail") is None
    [problem] = of_releases(shop.client.view, shop.client.view.clock_ms)
    assert "shop_migrate has run; to take the data back too" in str(problem)


@pytest.mark.parametrize("is_cause", [False, True], ids=["another service", "the changed one"])
def test_a_deploy_that_times_out_offers_a_rollback_only_if_it_may_be_the_cause(shop, is_cause):
    def mail(constraint):
        placement = f"deploy: {{placement: {{constraints: [{constraint}]}}}}"
        # The cluster's clock runs as fast as the machine, so the default deadline could pass.
        patient = "x-meshswarm: {runtime: process, update_config: {progress_deadline: 24h}}"
        return f"mail: {{{patient}, command: [work], {placement}}}"

    shop.released(1, more=mail("node.labels.off != yes"))
    assert shop.run("node", "update", "n1", "--label-add", "off=yes") == 0, shop.err
    if is_cause:
        shop.released(1, more=mail("node.labels.off == yes"))
    assert shop.run("scale", "-d", "shop_mail=2") == 0, shop.err
    shop.rest()
    assert shop.deploy(2, "--timeout", "2", more=mail("node.labels.off != yes")) == 8, shop.err
    assert is_cause == ("meshswarm rollback" in shop.err), shop.err


PAUSES = "deploy: {update_config: {failure_action: pause}}"


@pytest.mark.parametrize(
    ("flags", "parts"),
    [
        (["--no-rollback-on-failure"], {}),
        ([], {"top": "x-meshswarm: {rollback_on_failure: false}"}),
        ([], {"more": f"mail: {{{PROCESS}, command: [work], {PAUSES}}}"}),
    ],
)
def test_a_failed_deploy_stays_on_request(shop, flags, parts):
    shop.released(1)
    assert shop.deploy(2, *flags, web="crash", **parts) == 1
    shop.rest(2)
    assert shop.outcomes == ["succeeded", "failed"]
    assert shop.err.endswith(
        "hint: meshswarm why shop_web; to return all services from stack revision 2 to 1: "
        "meshswarm rollback -p shop\n"
    )
    assert shop.run("stack", "rollback", "shop") == 0, shop.err
    assert "stack shop runs its revision 1 again, now as stack revision 3" in shop.err
    assert shop.version_of("web") == "1"


def test_a_deploy_names_the_job_whose_secret_changes(shop):
    shop.released(1, 2)
    assert "new version" not in shop.err
    for key in ("one", "two"):
        (shop.folder / "key.txt").write_text(key)
        assert 0 == shop.run("plan", str(shop.folder), "-p", "shop")
        assert (key == "two") == ("change shop_report\n  secret changed" in shop.out)
    shop.released(2, key="two")
    assert "shop_report gets a new version of the secret shop_key with its next run" in shop.err


def test_a_diff_shows_long_values_but_none_that_may_be_secret(shop):
    long = "x" * 70
    for word in ("one", "two"):
        labels = f"labels: {{api-token: hunter{word}}}"
        mail = f"mail: {{image: mail, {labels}, volumes: ['{word}:/d']}}"
        cifs = f"{{driver_opts: {{type: cifs, device: //a/b, o: 'password=hunter{word}'}}}}"
        shop.released(
            1,
            web=f"serve, 'a {word}', {long}",
            key=f"hunter{word}",
            more=mail,
            top=f"volumes: {{{word}: {cifs}}}",
            flags=("-d",),
        )
    assert "shop_web gets a new version of the secret shop_key" in shop.err
    assert shop.run("stack", "diff", "shop", "1") == 0
    assert (
        f"  command changed\n    - serve 'a one' {long}\n    + serve 'a two' {long}\n" in shop.out
    )
    assert shop.run("stack", "diff", "shop", "1", "-o", "json") == 0
    changes = {change["field"]: change for row in json.loads(shop.out) for change in row["changes"]}
    assert changes["command"]["new"] == f"serve 'a two' {long}"
    assert "shop_two" in changes["mounts"]["new"]
    assert "hunter" not in shop.out


def test_an_automatic_rollback_says_what_happens_to_the_migration(shop):
    shop.released(1)
    assert shop.deploy(2, GOES_BACK, web="crash") == 9
    assert "shop_migrate has completed, so it keeps its version" in shop.err
    shop.rest()
    assert shop.deploy(3, GOES_BACK, migrate="crash") == 9
    assert "its version of stack revision 2 runs again; that revision was rolled back" in shop.err
    assert shop.run("stack", "history", "shop") == 0
    assert shop.out.splitlines()[-1].startswith("5 (present)")
    assert "rollback to 3, which restored 1" in shop.out
    assert shop.run("stack", "history", "shop", "2") == 0
    assert "crash" in shop.out
    assert "nano_cpus" not in shop.out


def test_an_automatic_rollback_names_the_secret_that_returns(shop):
    shop.released(1)
    assert shop.deploy(2, GOES_BACK, web="crash", key="two") == 9
    assert "warning: this rollback brings back the replaced secret shop_key" in shop.err


def test_a_rollback_says_where_it_goes_and_how_to_undo_only_a_change_by_hand(shop):
    shop.released(1, 2)
    assert shop.run("service", "update", "shop_worker", "--env-add", "A=1") == 0
    assert shop.run("stack", "rollback", "shop") == 0
    assert shop.err.splitlines()[:2] == [
        "rolling shop back from stack revision 2 to 1",
        "note: shop_worker changed after stack revision 2; "
        "to undo only that: meshswarm rollback -p shop --to 2",
    ]


def test_the_name_of_a_service_leads_to_both_rollbacks(shop):
    shop.released(1)
    assert shop.run("stack", "rollback", "shop_web") == 5
    assert "rollback shop_web, or for its whole stack: meshswarm rollback -p shop\n" in shop.err


def test_a_deploy_that_times_out_names_the_rollback(shop, monkeypatch):
    shop.released(1)
    shop.client.on_change = lambda view: view
    expire_by_turns(monkeypatch, 0.2)
    assert shop.deploy(2, GOES_BACK, "--timeout", "0.2") == 8
    assert shop.err.endswith("meshswarm rollback -p shop\n")


def test_a_superseded_deploy_names_the_later_revision(shop):
    shop.released(1)
    first = next(command for command in shop.client.proposed if isinstance(command, PutStack))
    other = evolve(first, note=evolve(first.note, message="mine"), builds_on=2, file_versions={})
    shop.client.on_change = lambda view: (
        then(view, other) if view.stacks["shop"].revision == 2 else running(view)
    )
    assert shop.deploy(2) == 6
    assert "error: stack revision 3 (mine" in shop.err


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.mark.parametrize(
    "command", [("stack", "rollback", "shop"), ("service", "rollback", "shop_web")]
)
def test_a_rollback_asks_before_it_brings_back_a_secret(shop, monkeypatch, command):
    shop.released(1)
    shop.released(2, key="two")
    for answer, code, version in (("n\n", 1, "2"), ("y\n", 0, "1")):
        monkeypatch.setattr("sys.stdin", Terminal(answer))
        assert shop.run(*command) == code
        assert "brings back the replaced secret shop_key" in shop.err
        assert shop.version_of("web") == version


def test_without_a_terminal_a_stack_and_a_service_need_yes(shop):
    shop.released(1)
    first = shop.client.view.secrets["shop_key"].digest
    shop.released(2, key="two")
    assert shop.run("stack", "rollback", "shop") == 6
    assert (shop.run("service", "rollback", "shop_web"), shop.version_of("web")) == (6, "2")
    assert shop.run("service", "rollback", "shop_web", "--yes") == 0
    assert "warning: this rollback brings back the replaced secret shop_key" in shop.err
    assert shop.run("stack", "rollback", "shop", "--yes") == 0
    assert shop.client.view.file(FileKind.SECRET, "shop_key").digest == first


def test_the_cluster_never_brings_back_a_secret_that_was_replaced_before_the_deploy(shop):
    shop.released(1)
    (shop.folder / "new.txt").write_text("two")
    assert shop.run("secret", "update", "shop_key", str(shop.folder / "new.txt")) == 0, shop.err
    digest = shop.client.view.secrets["shop_key"].digest
    assert shop.deploy(2, key="two", web="crash") == 9
    assert (shop.version_of("web"), shop.client.view.secrets["shop_key"].digest) == ("1", digest)


def test_the_cluster_never_brings_back_a_secret_that_was_replaced_during_the_deploy(shop):
    shop.released(1)
    assert shop.deploy(2, GOES_BACK, "--detach", web="crash") == 0, shop.err
    old = shop.client.view.secrets["shop_key"]
    new = PutSecret(name=old.name, sealed=b"new", digest=bytes(32), key_id=old.key_id)
    shop.client.view = then(shop.client.view, new)
    shop.rest()
    assert shop.outcomes == ["succeeded", "failed"]
    assert shop.client.view.secrets["shop_key"].digest == new.digest


@pytest.mark.parametrize("other", ["stack", "config"])
def test_of_two_deploys_at_once_one_is_told_to_try_again(shop, monkeypatch, other):
    shop.released(1)
    propose = shop.client.propose

    async def overtaken(command):
        if isinstance(command, PutStack):
            config = PutConfig(name="shop_page", data=b"of the other deploy")
            stack = evolve(command, spec=evolve(command.spec, jobs=()))
            shop.client.view = then(shop.client.view, stack if other == "stack" else config)
        return await propose(command)

    monkeypatch.setattr(shop.client, "propose", overtaken)
    assert shop.deploy(2) == 6
    assert "try again" in shop.err


def test_a_deploy_that_was_overtaken_early_stores_no_files(shop, monkeypatch):
    shop.released(1)
    first = next(command for command in shop.client.proposed if isinstance(command, PutStack))

    async def slow_build(client, loaded, choices, tell):
        other = evolve(first, spec=evolve(first.spec, jobs=()), builds_on=1)
        shop.client.view = then(shop.client.view, other)
        return loaded

    monkeypatch.setattr("meshswarm.actions.stacks.deploy.with_images", slow_build)
    assert shop.deploy(2) == 6
    assert shop.client.view.configs["shop_page"].data == b"page 1"


def test_a_rollback_that_fails_too_is_the_last(shop):
    shop.released(1)
    rows = shop.client.view.stack_revisions
    *others, worker = rows["shop/1"].spec.services
    broken = evolve(worker, task=evolve(worker.task, command=("crash",)))
    first = evolve(rows["shop/1"], spec=evolve(rows["shop/1"].spec, services=(*others, broken)))

    def with_broken_first(view):
        return running(evolve(view, stack_revisions=view.stack_revisions.set("shop/1", first)))

    shop.client.on_change = with_broken_first
    assert shop.deploy(2, GOES_BACK, web="crash") == 1
    assert "the rollback of shop_worker is paused" in shop.err
    shop.rest(40)
    assert shop.outcomes == ["succeeded", "rolled_back", "failed"]


@pytest.mark.parametrize("restarts", [0, 1, 14])
def test_restarts_do_not_change_where_a_service_returns_to(shop, restarts):
    shop.released("1", "2")
    shop.rest()
    for _ in range(restarts):
        assert 0 == shop.run("restart", "shop_web"), shop.err

    assert 0 == shop.run("rollback", "shop_web"), shop.err

    assert ("1", "2") == (shop.version_of("web"), shop.version_of("worker"))
    assert ["stack revision 1"] == re.findall(r"\w+ revision \d+", shop.out + shop.err)


@pytest.mark.parametrize("again", [("shop_web",), ("-p", "shop")])
def test_no_later_rollback_returns_to_a_rejected_release(shop, again):
    shop.released("good", "bad")
    assert 0 == shop.run("rollback", "shop_web"), shop.err
    shop.rest()
    shop.released("worse")

    assert 0 == shop.run("rollback", *again), shop.err
    assert 0 == shop.run("restart", "shop_web"), shop.err
    assert "good" == shop.version_of("web")
    shop.run("rollback", *again)
    assert "good" == shop.version_of("web")


def test_a_failure_brings_back_no_replaced_secret_of_a_job(shop):
    def deploy(command, key):
        (shop.folder / "key.txt").write_text(key)
        (shop.folder / "compose.yml").write_text(f"""
services: {{web: {{{PROCESS}, command: [{command}]}}}}
jobs: {{report: {{{PROCESS}, command: [finish], secrets: [key], triggers: {{manual: true}}}}}}
secrets: {{key: {{file: key.txt}}}}
""")
        return shop.run("deploy", str(shop.folder), "-p", "shop", GOES_BACK)

    assert 0 == deploy("serve", "leaked")
    shop.rest()
    assert 0 == shop.run("secret", "update", "shop_key", "--literal", "new")
    digest = shop.client.view.secrets["shop_key"].digest

    assert 9 == deploy("crash", "new")

    shop.rest()
    assert digest == shop.client.view.secrets["shop_key"].digest


def test_a_failure_takes_no_port_back_from_another_stack(shop):
    shop.released("1", more=f"api: {{{PROCESS}, command: [serve], ports: ['8080:80']}}")
    shop.rest()
    assert 0 == shop.deploy("2", GOES_BACK, "-d", web="crash")
    other = service_spec("other", ports=(Port(target=81, published=8080, is_ingress=True),))
    shop.client.view = then(shop.client.view, PutService(spec=other))

    shop.rest(60)

    assert "cannot have port 8080" in revisions_of(shop.client.view, "shop")[-1].reason


def test_a_return_to_a_version_made_by_hand_rejects_the_release_too(shop):
    shop.released("1")
    assert 0 == shop.run("service", "update", "shop_web", "--env-add", "VERSION=hand"), shop.err
    shop.released("bad")
    assert 0 == shop.run("rollback", "shop_web"), shop.err
    shop.rest()
    shop.released("worse")

    assert 0 == shop.run("rollback", "-p", "shop"), shop.err

    assert "hand" == shop.version_of("web")
