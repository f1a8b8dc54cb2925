"""Each job has one command, each change one guard, and each name one lookup."""

import json
import re
import shutil

import pytest
from attrs import evolve

from meshswarm.actions.checks import before
from meshswarm.api.dashboard.lists.page import Reading
from meshswarm.api.dashboard.lists.stacks import revision_sections
from meshswarm.api.dashboard.models.services import revert_button
from meshswarm.api.dashboard.verbs import VERBS
from meshswarm.children.dashboard import actions_for
from meshswarm.cli.cluster.summary import summary
from meshswarm.cli.lazy import OUTLINE
from meshswarm.cli.suggestions import OTHER_NAMES
from meshswarm.errors import Conflict
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.image import Blob, Manifest
from meshswarm.model.member import Member, MemberRole
from meshswarm.model.vitals import Requests
from meshswarm.model.volume import HeldVolumes
from meshswarm.store.lookups.images import image_named, users_of
from meshswarm.store.lookups.stack_revisions import revision_in_words
from meshswarm.store.topics.images import NameImage, PutImage
from meshswarm.store.topics.stack_revisions import RollBackStack
from tests.cli.volumes.standby_cluster import DB, PLAIN, Cluster
from tests.support.fake_cluster import managers

COMMANDS = json.loads(OUTLINE.read_text())
SPELLINGS = {
    "--yes": {"yes", "-y", "--assume-yes", "--no-confirm"},
    "--timeout": {"timeout", "--wait-timeout"},
    "--dry-run": {"dry_run", "--plan", "--preview"},
    "--detach": {"detach", "-d"},
}


@pytest.fixture
def cluster(tmp_path, capsys, monkeypatch):
    (tmp_path / "t").mkdir()
    monkeypatch.chdir(tmp_path / "t")
    return Cluster(tmp_path / "t", capsys)


def options_of(command):
    return {
        name for param in COMMANDS[command]["params"] for name in param["names"] if name[0] == "-"
    }


def test_the_first_screen_has_at_most_25_commands_and_help_has_all(cluster):
    def shown(line):
        assert 0 == cluster.run(line)
        return set(re.findall(r"^  ([a-z][a-z-]+(?: [a-z]+)?)  ", cluster.out, re.M))

    assert {"up", "why"} <= shown("--help")
    assert "Every day:" == next(line for line in cluster.out.splitlines() if line.endswith(":"))
    assert len(shown("--help")) <= 25
    assert {*OTHER_NAMES, *(command for command in COMMANDS if " " not in command)} == shown(
        "help --all"
    )
    assert not {"ps", "logs", "rollback"} & shown("service --help")


@pytest.mark.parametrize(
    ("other", "taught"), [pair for pair in OTHER_NAMES.items() if not pair[0].startswith("volume")]
)
def test_the_taught_command_has_all_options_of_its_other_names(other, taught):
    assert set() == options_of(other) - options_of(taught.split()[0])


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_options_that_mean_the_same_are_spelled_the_same(spelling):
    names = ((path, param["names"]) for path in COMMANDS for param in COMMANDS[path]["params"])
    meant = [(path, some) for path, some in names if SPELLINGS[spelling].intersection(some)]
    assert meant
    assert [] == [path for path, some in meant if spelling not in some]


def test_the_command_line_proposes_nothing():
    files = OUTLINE.parent.rglob("*.py")
    assert [] == [file.name for file in files if re.search(r"\.propose\w*\(", file.read_text())]


def test_each_button_names_an_action():
    assert VERBS.keys() == actions_for(None, {}, None).keys()


@pytest.mark.parametrize("command", ["up -d", "up --dry-run", "deploy", "plan"])
def test_a_dropped_mount_is_announced_once(cluster, command):
    assert 0 == cluster.deploy(db=PLAIN)
    assert 0 == cluster.deploy(command, db="image: 'db:1'")
    assert 1 == cluster.err.count("warning: t_db no longer has the data in t_data at /data")


def test_a_rollback_announces_the_data_that_it_leaves(cluster):
    for body in ("image: 'db:1'", PLAIN):
        assert 0 == cluster.deploy(db=body)
        cluster.settle()
    assert 0 == cluster.run("rollback")
    assert "t_db no longer has the data in t_data" in cluster.err


def test_the_buttons_of_a_rollback_announce_that_data_before_they_act(cluster):
    for body in ("image: 'db:1'", PLAIN):
        assert 0 == cluster.deploy(db=body)
        cluster.settle()
    view = cluster.view
    listed = next(revision_sections(Reading(view=view, survey=None, access=Access(), name="t")))
    for button in (listed.rows[-1].button, revert_button(view, view.find_service("t_db"))):
        assert "t_db no longer has the data in t_data" in button.asks


def test_a_restart_does_not_change_the_revision_that_people_see(cluster):
    assert 0 == cluster.deploy(db=PLAIN)
    assert 0 == cluster.run("service restart t_db --detach")
    db = cluster.view.find_service("t_db")
    assert (2, "1") == (db.revision, revision_in_words(cluster.view, db, db.revision))


def test_a_dry_run_of_up_keeps_what_up_keeps(cluster):
    assert 0 == cluster.deploy(db=PLAIN, web="image: web")
    assert 0 == cluster.deploy("up --dry-run", db=PLAIN)
    assert "nothing would change" in cluster.out


def test_other_options_for_the_volume_of_another_service_are_refused(cluster):
    assert 0 == cluster.deploy(db=PLAIN)
    db = cluster.view.find_service("t_db").spec
    mount = evolve(db.task.mounts[0], driver_options={"o": "size=1m"})
    other = evolve(db, name="other", stack=None, task=evolve(db.task, mounts=(mount,)))
    with pytest.raises(Conflict, match="t_data exists on n1"):
        before.check_services(cluster.view, [other], print)


def test_a_colocated_task_that_runs_apart_is_warned_of_its_unnamed_volumes(cluster):
    beside = "image: web, volumes: [/cache], network_mode: host, depends_on: [db]"
    db = f"{PLAIN}, network_mode: host"
    assert 0 == cluster.deploy(db=PLAIN, web="image: web, volumes: [/cache]")
    web = cluster.view.find_service("t_web")
    held = HeldVolumes(service="t_web", slot="1", node_id="idn3", names=(), unnamed_of=web.id)
    cluster.view = evolve(cluster.view, held_volumes=cluster.view.held_volumes.set(held.key, held))
    assert 0 == cluster.deploy("plan", db=db, web=beside), cluster.err
    assert "t_web.1 runs apart" in cluster.err


def test_a_plan_refuses_what_a_limited_key_may_not_deploy(cluster):
    access = Access(role=AccessRole.DEPLOY, stacks=("other",))
    cluster.stand_in = Member(
        id="ci", name="ci", role=MemberRole.CLIENT, public_key=b"", access=access
    )
    assert 4 == cluster.deploy("plan", db=PLAIN)
    assert "ci may only change other" in cluster.err


@pytest.mark.parametrize("rollback", ["rollback", "rollback web"])
def test_a_plain_up_does_not_bring_a_rejected_build_back(cluster, rollback):
    blobs = (Blob(digest=f"sha256:{digit * 64}", size=1) for digit in "12")
    good, bad = (Manifest(config=blob, layers=(), platform="linux/amd64") for blob in blobs)
    for image in (good, bad):
        cluster.apply(PutImage(manifest=image, nodes=("idn1",)))
        cluster.apply(NameImage(digest=image.digest, name="web", stack="t"))
        assert 0 == cluster.deploy("up -d", web="image: web"), cluster.err
        cluster.settle()

    assert 0 == cluster.run(rollback), cluster.err
    assert 0 == cluster.deploy("up -d", web="image: web, environment: {A: b}")

    assert good.digest == cluster.view.find_service("t_web").spec.task.image_digest


@pytest.mark.parametrize("scopes", [[""], ["t"], ["", "t"]])
def test_one_log_entry_takes_a_stack_from_a_pushed_image_back_to_the_registry(cluster, scopes):
    config = Blob(digest=f"sha256:{'2' * 64}", size=1)
    bad = Manifest(config=config, layers=(), platform="linux/amd64")
    assert 0 == cluster.deploy("up -d", web="image: web"), cluster.err
    cluster.settle()
    cluster.apply(PutImage(manifest=bad, nodes=("idn1",)))
    (digest,) = cluster.view.images
    for scope in scopes:
        cluster.apply(NameImage(digest=digest, name="web", stack=scope))
    assert 0 == cluster.deploy("up -d", web="image: web"), cluster.err
    assert ["t_web"] == users_of(cluster.view, digest)

    cluster.apply(RollBackStack(name="t", to=1, with_names=True))
    assert 0 == cluster.deploy("up -d", web="image: web, environment: {A: b}"), cluster.err

    assert [] == users_of(cluster.view, digest)
    assert ("" in scopes) == bool(image_named(cluster.view, "web", "another"))
    cluster.apply(NameImage(digest=digest, name="web", stack=scopes[0]))
    assert image_named(cluster.view, "web", "t"), "a new push counts again"


@pytest.mark.parametrize(
    "line", ["volume move data --to n2", "volume snapshot create data", "why n1", "why t"]
)
def test_short_names_nodes_and_stacks_are_found(cluster, line):
    assert 0 == cluster.deploy(db=DB)
    cluster.settle()
    assert 0 == cluster.run(line), cluster.err


@pytest.mark.parametrize("command", ["why", "logs", "ps", "restart", "rollback"])
def test_a_service_of_the_file_is_not_called_missing(cluster, command):
    assert 0 == cluster.deploy("up -d db", db=PLAIN, web="image: web")
    assert 5 == cluster.run(f"{command} web")
    assert cluster.err.endswith("is not deployed hint: meshswarm up -d web")


def test_status_answers_on_stdout_on_a_terminal_and_in_a_pipe(cluster, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    cluster.answers = list(managers("n1", "n2", "n3", leader="n2"))
    assert 0 == cluster.deploy(db=PLAIN)
    assert 0 == cluster.run("--color always status")
    assert [
        "something is wrong: 1 problem",
        "  - t_data has no backup",
        "    try: `meshswarm backup enable REPOSITORY`",
        "3 of 3 nodes ready, 1 service",
        "t does not survive the loss of n1",
        "  because: the data of db has no standby; put `x-meshswarm: {standby: auto}` at",
        "  the top, in place of any `standby: false`",
        "note: the traffic of tasks to and from n1, n2 and n3 is plain text",
        "for more: meshswarm why NAME, or meshswarm doctor",
    ] == cluster.out.splitlines()

    cluster.down = {"n1"}
    cluster.settle()
    assert 0 == cluster.run("status")

    assert re.match("(?s)something is wrong.*n1.*2 of 3 nodes", cluster.out)
    assert "all is well" not in cluster.out
    assert "" == cluster.err


@pytest.mark.parametrize(
    ("per_s", "share", "verdict"),
    [
        (1, 0.43, "something is wrong: 1 problem"),
        (1, 0.05, "all is well"),
        (0.1, 0.5, "all is well"),
    ],
)
def test_status_minds_many_errors_before_their_alert(cluster, per_s, share, verdict):
    assert 0 == cluster.deploy(web="image: web")
    web = cluster.view.find_service("t_web").id
    requests = {web: Requests(per_s=per_s, error_share=share, p95_ms=5)}
    assert verdict == summary(cluster.view, (), cluster.view.clock_ms, requests)[0]


def test_a_stack_that_is_missing_beside_others_may_be_hidden_from_the_key(cluster):
    assert 0 == cluster.deploy("plan", web="image: web")
    assert 0 == cluster.run("up -d -p stage --resolve-image never")
    assert 5 == cluster.run("logs t_web")
    assert "is not deployed, or your key may not see it" in cluster.err


def test_a_restart_does_not_hide_a_version_made_by_hand(cluster):
    assert 0 == cluster.deploy(web="image: web")
    assert 0 == cluster.run("service update web --env-add BY=hand")
    assert 0 == cluster.deploy(web="image: bad")
    assert [0, 0] == [cluster.run("restart web"), cluster.run("rollback web")]
    assert {"BY": "hand"} == cluster.view.find_service("t_web").spec.task.environment


def test_a_copy_of_the_folder_does_not_reach_the_volumes(cluster, tmp_path, monkeypatch):
    assert 0 == cluster.deploy(db=PLAIN)
    monkeypatch.chdir(shutil.copytree(cluster.folder, tmp_path / "copy" / "t"))
    assert 6 == cluster.run("volume forget data --node n1 --force")
    assert "another folder" in cluster.err


@pytest.mark.parametrize("line", ["why t", "volume inspect data"])
def test_the_stack_and_the_volumes_of_the_file_are_not_called_missing(cluster, line):
    assert 0 == cluster.deploy("plan", db=PLAIN)
    assert 5 == cluster.run(line)
    assert cluster.err.endswith("is not deployed hint: meshswarm up -d")


def test_status_names_a_clock_that_is_off_by_more_than_a_minute(cluster):
    def said(clock_ahead_ms, log_ahead_ms=0):
        at_ms = cluster.view.clock_ms - log_ahead_ms
        [one] = managers("n1", leader="n1")
        status = evolve(one.status, clock_ms=at_ms + clock_ahead_ms)
        answer = evolve(one, status=status, asked_ms=at_ms, answered_ms=at_ms)
        return "\n".join(summary(cluster.view, [answer], at_ms))

    assert said(30_000, 30_000).startswith("all is well")
    assert "- the clock of n1 is 3 h ahead of the clock of this machine" in said(10_800_000)
    assert "- the cluster's time is 3 h ahead" in said(0, 10_800_000)
