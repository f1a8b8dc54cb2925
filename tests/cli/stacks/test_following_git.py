"""What the ordinary commands say about a stack that follows git."""

import json

import pytest
from attrs import evolve

from meshswarm.actions.doctor.gather_cluster import ClusterFacts
from meshswarm.actions.stacks.kept_variables import with_variable
from meshswarm.actions.stacks.prepare import Choices, prepare
from meshswarm.answers import LEADER, Answer, ManagerStatus
from meshswarm.cli.main import main
from meshswarm.cluster.status import git_programs
from meshswarm.compose.load import Loaded
from meshswarm.formats.text_codes import ON_NO_NODE
from meshswarm.model.service import Mode
from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import RevisionNote
from meshswarm.model.task import TaskState, TaskStatus
from meshswarm.reports.event_history import changes, past
from meshswarm.store.commands import PutService, PutStack, RemoveStack
from meshswarm.store.handlers.git.tracking import KEPT_EVENTS, MAX_DETAIL
from meshswarm.store.topics.git import MendDrift, PauseSource, RemoveSource, ReportAttempt
from meshswarm.store.topics.stack_revisions import RollBackStack
from meshswarm.store.view import View
from tests.support.builders import only
from tests.support.doctor_checks import check_git
from tests.support.fake_cluster import FakeClient
from tests.support.git_world import HOSTILE, GitWorld, spec_of

FOLLOWS = "note: stack shop follows git source repo: "


class Exact(FakeClient):
    """Sends only the tables that a command asks for."""

    def __init__(self, view):
        super().__init__(view)
        numbers = "term last_index commit_index applied_index heartbeat_ms election_timeout_ms"
        fields = dict.fromkeys(numbers.split(), 1) | {"git_programs": git_programs(view)}
        status = ManagerStatus(name="a", id="a", raft_state=LEADER, **fields)
        self.answers = [Answer(name="a", address="", status=status)]

    async def read(self, *tables):
        return only(self.view, frozenset(tables)) if tables else self.view


@pytest.fixture
def run(capsys, tmp_path, monkeypatch):
    folder = tmp_path / "shop"
    folder.mkdir()
    web = {"command": ["true"], "x-meshswarm": {"runtime": "process"}}
    (folder / "compose.yml").write_text(json.dumps({"services": {"web": web}}))
    monkeypatch.chdir(folder)

    def run(world, words, fails=False):
        client = Exact(world.view)
        code = main(words.split(), client.connect)
        said = "".join(capsys.readouterr())
        assert fails == bool(code), said
        assert not (fails and client.proposed)
        return said

    return run


@pytest.mark.parametrize("words", ["why", "why web", "why shop"])
def test_why_names_the_bad_commit_the_running_one_and_drift(run, words):
    world = GitWorld("a", "bad")
    world.scale(4)
    world.poll(trouble="no answer")
    said = run(world, words)
    assert said.startswith("shop_web is 3 replicas short\n1 of 4 tasks of shop_web")
    assert said.count("commit bad by Ada (Change) was rolled back\n  | ") == 1
    assert "runs commit a by Ada (Change), with changes by hand\ncommit bad " in said
    assert "\neve changed replicas " in said
    assert "\n  | no answer\n" in said


@pytest.mark.parametrize("words", ["why shop", "why"])
def test_why_names_a_migration_that_keeps_failing(run, words):
    world = GitWorld("a")
    world.propose(PutService(spec=spec_of("bad", "shop_migrate", mode=Mode.REPLICATED_JOB)))
    world.run(20)
    assert "\nshop_migrate.1 " in run(world, words)


@pytest.mark.parametrize("words", ["why shop", "why web"])
def test_why_names_the_command_that_builds_a_lost_image_again(run, words):
    world, command = GitWorld("a"), "meshswarm git sync repo --force --stack shop"
    assert command not in run(world, words)
    lost = TaskStatus(state=TaskState.FAILED, message=f"image web {ON_NO_NODE}")
    tasks = {key: evolve(task, status=lost) for key, task in world.view.tasks.items()}
    world.view = evolve(world.view, tasks=tasks)
    assert command in run(world, words)


def test_the_step_of_a_pending_commit_is_shown_and_is_no_trouble(run):
    world = GitWorld("a")
    world.poll("b")
    world.propose(ReportAttempt(stack="shop", attempt=world.row.attempt, step="building web"))
    shown = ["building web" in run(world, words) for words in ("why shop", "git ls", "status")]
    assert shown == [True, True, False]


def test_why_explains_a_stack_whose_first_commit_was_refused(run):
    world = GitWorld()
    world.refuse("a")
    assert run(world, "why") == run(world, "why shop")
    assert run(world, "why").startswith("stack shop does not run\n")
    document = json.loads(run(world, "why shop -o json"))
    assert ["commit a by Ada (Change) was refused", "  | no image"] == document["git"][1:3]
    for words in ("why shop_web", "stack history shop"):
        assert run(world, words, fails=True).endswith("hint: meshswarm why shop\n")


@pytest.mark.parametrize(
    "words",
    ["why shop", "events", "service events web", "stack history shop", "status", "alert status"],
)
def test_commands_show_a_refused_commit_as_text(run, words):
    world = GitWorld()
    world.push("a", author=HOSTILE, subject=HOSTILE)
    world.refuse("b", f"{HOSTILE}\nforged", author=HOSTILE, subject=HOSTILE)
    said = run(world, words)
    assert "commit b by <!channel>" in said
    assert ("forged" in said) == ("status" not in words)
    assert "\nforged" not in said
    assert said.replace("\n", "").replace("\t", "").isprintable()


def test_the_history_has_the_commit_and_author_of_each_revision(run):
    world = GitWorld("a")
    world.push("bad", author="Bo")
    rows = json.loads(run(world, "stack history shop -o json"))
    assert [("a", "Ada"), ("bad", "Bo"), ("a", "Ada")] == [(r["commit"], r["author"]) for r in rows]
    assert "AUTHOR" in run(world, "stack history shop")


def of_git(events):
    return [f"{event.name} {event.words}" for event in events if event.kind == "git"]


def test_events_outlast_their_states_and_reach_a_reader_that_lags():
    world = GitWorld("a", "b", mends=True)
    before = world.view
    world.poll(trouble="no answer")
    world.poll()
    world.scale(4)
    world.propose(MendDrift(stack="shop", version=world.row.version))
    world.push("b")
    world.propose(RollBackStack(name="shop", to=1, builds_on=2), "eve")
    world.refuse("c")
    world.run(1)
    world.propose(PauseSource(name="repo"), "eve")
    expected = [
        "repo unreadable: no answer",
        "repo readable",
        "shop drifted: eve changed replicas of service shop_web",
        "shop mending: commit b by Ada (Change) undoes the changes of eve",
        "shop mended: commit b by Ada (Change)",
        "shop drifted: eve changed command of service shop_web",
        "shop held: eve rolled the stack back, and it stays that way until a commit changes it",
        "shop pending: commit c by Ada (Change)",
        "shop refused: commit c by Ada (Change): no image",
        "repo paused: by eve",
    ]
    assert expected == of_git(changes(before, world.view))
    assert of_git(past(before)) + expected == of_git(past(world.view))
    assert of_git(past(before))[0] == "repo added: http://127.0.0.1/repo.git by eve"
    before = world.view
    world.propose(RemoveSource(name="repo"))
    assert ["repo removed"] == of_git(changes(before, world.view))


def test_the_kept_events_have_limits():
    world = GitWorld()
    for number in range(KEPT_EVENTS):
        world.refuse(str(number), "x" * 2 * MAX_DETAIL)
    assert (KEPT_EVENTS, MAX_DETAIL) == (len(world.row.events), len(world.row.events[-1].detail))


@pytest.mark.parametrize(
    "words",
    [
        "deploy --detach",
        "service scale web=4 --detach",
        "service update web --env-add A=1 --force --detach",
        "service autoscale web --max 9 --cpu 50%",
        "stop --detach",
        "service rm web --detach",
    ],
)
def test_a_change_by_hand_gets_one_note(run, words):
    assert run(GitWorld("a"), words).count(f"{FOLLOWS}changes by hand last until a commit") == 1
    world = GitWorld("a", mends=True)
    assert "undone in seconds; `meshswarm git pause repo`" in run(world, words)
    world.propose(RemoveSource(name="repo"))
    assert FOLLOWS not in run(world, words)


def test_a_rollback_holds_and_a_restart_is_no_change(run):
    world = GitWorld("a", "b", mends=True)
    for words in ("stack rollback shop --detach", "service rollback web --detach"):
        assert run(world, words).count(f"{FOLLOWS}the rollback lasts") == 1
    assert FOLLOWS not in run(world, "service restart web --detach")


@pytest.mark.parametrize("attempt", [0, 7])
async def test_the_deploy_of_a_source_gets_no_note(attempt):
    view, told = GitWorld().view, []
    loaded = Loaded(spec=StackSpec(name="shop", services=()), files=(), warnings=())
    await prepare(Exact(view), view, loaded, Choices(git_attempt=attempt), told.append)
    assert (not attempt) == any(str(event).startswith(FOLLOWS) for event in told)


async def test_a_source_that_mends_keeps_a_variable_from_the_dashboard_and_comes_to_rest():
    world, told = GitWorld("a", mends=True), []
    changed = StackSpec(name="shop", services=(with_variable(spec_of("a"), "MODE", "new"),))
    world.propose(PutStack(spec=changed, note=RevisionNote(rollback_on_failure=True)), "eve")
    world.propose(MendDrift(stack="shop", version=world.row.version))
    for commit in ("a", "b"):
        written = StackSpec(name="shop", services=(spec_of(commit),))
        loaded, choices = Loaded(spec=written, files=(), warnings=()), Choices(git_attempt=7)
        stack, _ = await prepare(Exact(world.view), world.view, loaded, choices, told.append)
        world.push(commit, *stack.services)
        assert {"MODE": "new"} == world.view.find_service("shop_web").spec.task.environment
        assert ("succeeded", {}) == (world.row.outcome.value, world.row.drift)
    assert 2 == sum("keeps the change of MODE" in str(event) for event in told)


def test_a_stack_that_would_come_back_is_not_removed(run):
    world = GitWorld("a", mends=True)
    for name in "ab":  # the second commit is under way
        world.poll(name)
        for words in ("stack rm shop", "down --yes", "down -v"):
            assert run(world, words, fails=True).endswith("meshswarm git pause repo\n")
    world.propose(PauseSource(name="repo"))
    assert "until the source resumes" in run(world, "stack rm shop --detach")


def test_doctor_names_missing_programs_and_drift(monkeypatch, tmp_path):
    (tmp_path / "setpriv").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    world = GitWorld("a")
    world.propose(RemoveStack(name="shop"), "eve")

    def found(view):
        facts = ClusterFacts(answers=Exact(view).answers, client_version="", view=view)
        return [finding.what for finding in check_git(facts)]

    assert [] == found(View())
    assert found(world.view) == [
        "a cannot follow git sources when it leads; install git there",
        "stack shop differs from git source repo: eve removed stack shop",
    ]
