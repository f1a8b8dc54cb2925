"""A stack that follows git, with the real store and controllers. The test plays the follower."""

from attrs import evolve

from meshswarm.model.git import Commit, Folder, Reading, SourceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import RevisionNote
from meshswarm.model.task import Reason, TaskState
from meshswarm.store.commands import PutStack, ScaleService
from meshswarm.store.topics import git
from tests.support.builders import commit, node, service
from tests.support.model_world import ModelWorld

HOSTILE = "<!channel> `x` <img src=x id=taken>\x1b[2J\u202e"


def spec_of(command, name="shop_web", **fields):
    """A service of the stack. Its tasks crash if the command begins with `bad`."""
    spec = service(name).spec
    return evolve(spec, stack="shop", task=evolve(spec.task, command=(command,)), **fields)


class GitWorld(ModelWorld):
    """The source `repo` with the stack `shop`, which has deployed these commits."""

    def __init__(self, *commits, mends=False):
        super().__init__(node("a"))
        folders, url = (Folder(stack="shop", path="shop"),), "http://127.0.0.1/repo.git"
        spec = SourceSpec(name="repo", url=url, folders=folders, mends=mends)
        self.propose(git.PutSource(spec=spec), "eve")
        for name in commits:
            self.push(name)

    @property
    def row(self):
        return self.view.git_stacks["shop"]

    def propose(self, command, by=""):
        applied = commit(self.view, command, at_ms=self.now_ms, by=by)
        assert applied.outcome.error is None
        self.view, self.dirty = applied.view, None
        return applied.outcome

    def poll(self, name="", trouble="", author="Ada", subject="Change"):
        newest = Commit(id=name, author=author, subject=subject)
        readings = {"shop": Reading(fingerprint=name.encode())}
        found = git.Found(branch="main", commit=newest, readings=readings) if name else None
        edition = self.view.git_sources["repo"].edition
        self.propose(
            git.RecordPoll(name="repo", edition=edition, asked=0, found=found, trouble=trouble)
        )

    def refuse(self, name, reason="no image", is_refused=True, **texts):
        self.poll(name, **texts)
        said = {"reason": reason, "is_refused": is_refused}
        self.propose(git.ReportAttempt(stack="shop", attempt=self.row.attempt, **said))

    def push(self, name, *specs, **texts):
        self.poll(name, **texts)
        stack = StackSpec(name="shop", services=specs or (spec_of(name),))
        note = RevisionNote(rollback_on_failure=True)
        self.propose(PutStack(spec=stack, note=note, git_attempt=self.row.attempt), "git@repo")
        for _ in range(200):
            if self.row.outcome.is_open:
                self.run(1)
        assert not self.row.outcome.is_open
        self.run(12)

    def scale(self, replicas):
        service_id = self.view.service_ids["shop_web"]
        self.propose(ScaleService(service_id=service_id, replicas=replicas), "eve")

    def run(self, steps, step_ms=1_000):
        for _ in range(steps):
            self.now_ms += step_ms
            self._pass()
            for task in self.movable():
                is_starting = task.status.state is TaskState.STARTING and task.is_live
                if is_starting and self.crashes(task):
                    self.report(task, TaskState.FAILED, Reason.EXITED, message="exit 1")
                else:
                    self.step(task)

    def crashes(self, task):
        return self.view.revisions[task.service_id][task.revision].task.command[0].startswith("bad")
