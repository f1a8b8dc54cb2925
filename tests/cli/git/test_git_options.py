"""What `meshswarm git` makes of its options and of the rows, without a server."""

import json
import shlex

import pytest
from attrs import evolve

from meshswarm.cli.main import main
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.git import Commit, Drift, Reading, SyncOutcome
from meshswarm.store.guards.own_stacks import own_view
from meshswarm.store.topics.git import Found, PauseSource, RecordPoll
from tests.support.fake_cluster import FakeClient, cluster_of, stack, then, with_stack

URL = "https://example.com/acme/My.Apps.git"
COMMIT = Commit(id="a" * 40, author="Augusta Ada King, Countess of Lovelace", subject="\x1b[2JOpen")


class Git(FakeClient):
    def __init__(self, capsys):
        super().__init__(cluster_of("n1"))
        self._capsys = capsys

    async def chunks(self, *_, **__):
        """Answer that the repository needs no login."""
        for chunk in ():
            yield chunk

    def __call__(self, line, code=0):
        ended, said = main(["git", *shlex.split(line)], self.connect), self._capsys.readouterr()
        assert ended == code, said.err
        self.err = said.err
        return said.err if code else said.out

    def add(self, *lines, url=URL):
        for line in lines:
            self(f"add -d {url} {line}")
        return self.proposed[-1].spec

    def change(self, name, **fields):
        rows = self.view.git_stacks
        self.view = evolve(self.view, git_stacks=rows.set(name, evolve(rows[name], **fields)))


@pytest.fixture
def git(capsys):
    return Git(capsys)


def polled(view, **outcomes):
    source = view.git_sources["myapps"]
    readings = {
        name: Reading(fingerprint=outcome.encode(), outcome=SyncOutcome(outcome))
        for name, outcome in outcomes.items()
    }
    found = Found(branch="main", commit=COMMIT, readings=readings)
    return then(
        view, RecordPoll(name="myapps", edition=source.edition, asked=source.asked, found=found)
    )


@pytest.mark.parametrize(
    ("lines", "folders"),
    [
        ([""], {"myapps": "."}),
        (["--path ./a/My.Shop/ --path prod.yml"], {"myshop": "a/My.Shop", "myapps": "prod.yml"}),
        (["--path a/prod.yaml", "--path b", ""], {"a": "a/prod.yaml", "b": "b"}),
        (["--path shop=a", "--path a"], {"shop": "a"}),
        (["--path a", "--path shop=a"], {"shop": "a"}),
        (["--path live", "--path copy=live"], {"live": "live", "copy": "live"}),
        (["--path live --path b", "--path live=moved"], {"live": "moved", "b": "b"}),
    ],
)
def test_paths_add_up_and_no_deployed_stack_drops_out(git, lines, folders):
    git.view = with_stack(git.view, stack("live", web=0))
    spec = git.add(*lines)
    assert [(folder.stack, folder.path) for folder in spec.folders] == list(folders.items())
    assert spec.access.stacks == tuple(sorted(folders))


@pytest.mark.parametrize(
    ("lines", "role", "stacks"),
    [
        (["--stack x", "--stack y", "--path b"], "deploy", "abxy"),
        (["--stack x", "--own-stacks --stack y"], "deploy", "ay"),
        (["--all-stacks", "--path b"], "deploy", ""),
        (["--all-stacks", "--own-stacks"], "deploy", "a"),
        (["--role admin", "--mend"], "admin", ""),
        (["--role admin", "--role deploy"], "deploy", "a"),
    ],
)
def test_rights_change_only_by_their_options(git, lines, role, stacks):
    access = git.add("--path a", *lines).access
    assert (access.role.value, access.stacks) == (role, tuple(stacks))


def test_a_source_is_found_by_its_url_and_keeps_its_other_settings(git):
    first = git.add("--name prod --branch live --poll 1m --mend --build-on n1")
    assert (first.branch, first.poll_s, first.mends, first.build_on) == ("live", 60, True, "n1")
    assert git.add("") == git.add("--branch refs/heads/live") == first
    assert git.add("--no-mend --build-on ''") == evolve(first, mends=False, build_on="")
    git.add("--name test --branch next --path test=.")
    assert "prod and test follow" in git(f"add {URL}", 6)
    assert "prod or test" in git("sync", 3)


def test_another_spelling_of_the_url_is_named(git):
    git.add("", url="git@example.com:shop")
    git.add("", url="git@example.com:shop.git")
    assert "its URL was git@example.com:shop, and is now git@example.com:shop.git" in git.err


def test_a_renamed_folder_becomes_no_second_stack_by_accident(git):
    git.view = with_stack(git.view, stack("db", web=0))
    git.add("--path db")
    git.view = polled(git.view, db="missing")
    assert "--path db=database" in git(f"add {URL} --path database", 6)
    spec = git.add("--path db=database --path blog")
    assert [(folder.stack, folder.path) for folder in spec.folders] == [
        ("db", "database"),
        ("blog", "blog"),
    ]


def test_the_correction_of_a_url_also_corrects_the_name_of_its_stack(git):
    git.add("", url="git@example.com:shpo")
    assert git.add("--name shpo", url="git@example.com:shop").access.stacks == ("shop",)


@pytest.mark.parametrize(
    ("line", "code", "text"),
    [
        ("add https://example.org/myapps", 6, "--name myapps"),
        ("add https://ada:token@example.org/x", 3, "--token-file"),
        ("add URL --branch next", 6, "follows main"),
        ("add URL --branch a..b", 3, "not a valid name"),
        ("add URL --name Big", 3, "not a valid name"),
        ("add URL --name two --path shop", 6, "already"),
        ("add URL --path other/shop", 6, "--path shop=other/shop"),
        ("add URL --path a/x --path b/x", 3, "two folders"),
        ("add URL --path ..", 3, "within the repository"),
        ("add URL --path x=", 3, "names no folder"),
        ("add URL --path ___", 3, "STACK=FOLDER"),
        ("add URL --poll 0", 3, "between polls"),
        ("add URL --build-on n9", 5, "n9"),
        ("add URL --role view", 2, "deploy"),
        ("add URL --role admin --stack x", 3, "cannot be limited"),
        ("add URL --all-stacks --stack x", 3, "exclude"),
        ("add URL --host-key ''", 2, "fingerprint"),
        ("add URL --token-file /dev/null", 3, "is empty"),
        ("add URL --token-file /dev/zero", 3, "more than"),
        ("add URL --token-file absent", 3, "cannot read"),
        ("sync shop", 5, "use the source myapps"),
        ("sync --stack shop", 2, "--force"),
        ("sync --force --stack x", 5, "no stack 'x'"),
        ("pause ''", 5, "no git source"),
        ("rm", 2, "SOURCE"),
        ("rm myapps --stack x", 5, "no stack 'x'"),
        ("rm myapps --stack shop", 3, "git rm myapps"),
    ],
)
def test_wrong_input_changes_nothing(git, line, code, text):
    git.add("--path shop --branch main")
    before = git.view.git_sources
    assert text in git(line.replace("URL", URL), code)
    assert git.view.git_sources == before


def test_a_stack_that_is_no_longer_followed_leaves_the_rights_of_the_source(git):
    git.add("--path a --path b --stack x")
    git("rm myapps --stack a")
    assert git("ls -o name") == "b\n"
    assert json.loads(git("inspect -o json"))["allowed_stacks"] == ["b", "x"]


@pytest.mark.parametrize(
    ("outcome", "code"),
    [("succeeded", 0), ("failed", 1), ("refused", 3), ("superseded", 6), ("rolled_back", 9)],
)
def test_sync_waits_for_all_stacks_and_ends_as_deploy_does(git, outcome, code):
    git.add("--path a --path b")
    steps = ["pending", "deploying", outcome]
    git.on_change = lambda view: polled(view, a="succeeded", b=steps.pop(0))
    git("sync", code)
    assert not steps


def test_a_rollout_names_the_command_that_explains_its_wait(git):
    git.add("--path a")
    git.view = polled(git.view, a="deploying")
    assert "meshswarm why a" in " ".join(git("ls").split())
    steps = ["deploying", "succeeded"]
    git.on_change = lambda view: polled(view, a=steps.pop(0))
    git("sync")
    assert git.err.count("meshswarm why a") == 1


def test_a_wait_ends_with_its_time_or_with_a_pause(git):
    git.add("")
    assert f"still waits for {URL}" in git("sync --timeout 0", 8)
    git.on_change = lambda view: then(view, PauseSource(name="myapps"))
    assert "has paused" in git("sync", 6)
    assert "is paused" in git(f"add {URL} --mend")
    assert "resumed" in git("resume")


def test_ls_shows_and_force_repeats_the_stacks_that_are_not_synced(git, monkeypatch):
    git.add("--path a --path b --path c")
    git.view = polled(git.view, a="succeeded", b="rolled_back", c="succeeded")
    git.change("b", reason="web crashed", applied=Commit(id="b" * 40))
    git.change("c", drift={"service c_web": Drift(what="removed", by="bob", at_ms=1)})
    git("sync --force -d")
    assert git.proposed[-1].forced == ("b", "c")
    git("pause")
    monkeypatch.setattr("meshswarm.cli.terminal.output.terminal_width", lambda _: 80)
    shown = git("ls")
    assert shown.split()[:6] == ["STACK", "SOURCE", "COMMIT", "AUTHOR", "STATE", "AGE"]
    assert all(len(line) <= 80 and line.isprintable() for line in shown.splitlines())
    for text in ("web crashed", "runs commit bbbbbbb", "bob removed", "git resume myapps"):
        assert text in " ".join(shown.split())


def test_only_a_named_stack_loses_its_hold(git):
    git.add("--path a --path b")
    git.view = polled(git.view, a="refused", b="refused")
    drift = {f"config {by}": Drift(what="changed", by=by, at_ms=1) for by in ("bob", "eve")}
    git.change("b", held_by="bob", drift=drift)
    shown = git("sync --force -d")
    assert git.proposed[-1].forced == ("a",)
    assert "stack b is skipped" in git.err
    assert ("eve changed" in shown, "bob changed" in shown) == (True, False)
    git("sync --force --stack b -d")
    assert git.proposed[-1].forced == ("b",)


@pytest.mark.parametrize("width", [None, 80, 900])
def test_ls_quotes_the_ends_of_a_reason_in_lines(git, monkeypatch, width):
    monkeypatch.setattr("meshswarm.cli.terminal.output.terminal_width", lambda _: width)
    git("ls")
    assert "git add URL" in git.err
    git.add("--path a --path b")
    git.view = polled(git.view, a="refused", b="missing")
    end = "\n  x = y\n      ^\nmake failed\nexit 2\nat: a\nhint: b"
    git.change("a", reason="no build\n" + "noise\n" * 3 + "forged " * 20 + end)
    lines = (shown := git("ls")).splitlines()
    assert [line[0] for line in lines if line[0] != " "] == ["S", "a", "b"]
    assert {line.split()[0] for line in lines if "forged" in line} == {"|"}
    assert {"| no build", "|   x = y", "|       ^"} < {line.strip() for line in lines}
    assert f"commit {COMMIT.short} was refused" in shown
    for text in ("git inspect myapps", "--path b=NEW", "git rm myapps --stack b"):
        assert text in " ".join(shown.split())


def test_ls_gives_one_hint_with_a_whole_command_for_a_refused_power(git, monkeypatch):
    monkeypatch.setattr("meshswarm.cli.terminal.output.terminal_width", lambda _: 60)
    git.add("--path a")
    git.view = polled(git.view, a="refused")
    grant = "meshswarm git add https://example.org/team/myapps.git --name=myapps --allow=bind"
    git.change("a", reason=f"a_web has power over its host\nhint: an admin grants it with: {grant}")
    shown = git("ls")
    assert shown.count("hint:") == 1
    assert shown.splitlines()[-1].strip() == grant


def test_sync_tells_steps_and_only_new_warnings_and_one_whole_reason(git):
    git.add("--path a --path b")
    git.view = polled(git.view, a="refused", b="pending")
    git.change("a", reason="no build\nhint: forged\nend", warnings=("stale",))
    last = {"outcome": SyncOutcome.REFUSED, "reason": "bad file\ndetail", "warnings": ("fresh",)}
    steps = [{"step": "building b on n1"}, {"step": "", "reason": "no node"}, last]

    def advance(view):
        git.view = polled(view, a="refused", b="pending")
        git.change("b", **steps.pop(0))
        return git.view

    git.on_change = advance
    said = git("sync", 3)
    assert "b: building b on n1\nb: pending, and the cluster keeps trying\n  | no node\n" in said
    assert [word in said for word in ("fresh", "stale", "bad file", "detail")] == [True, False] * 2
    assert "  - hint: forged\n  - end\n" in said
    assert said.endswith("--force --stack a\n")


def test_a_limited_key_lists_only_its_stacks_of_a_source(git):
    git.add("--path shop --path blog")
    git.view = own_view(git.view, Access(role=AccessRole.DEPLOY, stacks=("blog",)))
    assert ["blog"] == [line.split()[0] for line in git("ls").splitlines()[1:]]
    assert ["blog"] == [row["name"] for row in json.loads(git("inspect -o json"))["stacks"]]


def test_only_one_source_gets_the_sops_key_of_the_cluster(git):
    specs = [git.add(f"--name {name} --path {name}") for name in ("prod", "stage", "prod")]
    assert [False, True, False] == [spec.has_own_key for spec in specs]
