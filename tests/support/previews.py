"""A world with the mirrored stack `shop`, and a key that may have previews of it."""

from attrs import evolve

from meshswarm.mesh import keys
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.backup import RestorePhase
from meshswarm.model.preview import PreviewPolicy
from meshswarm.model.stack import StackSpec
from meshswarm.store.commands import PutStack
from meshswarm.store.lookups.previews import preview_named, previews_in
from meshswarm.store.topics.backups import AdvanceRestore, MarkOpened, OpenPreview
from meshswarm.store.topics.members import PutClientKey
from tests.support.standby_world import StandbyWorld, stateful

POLICY = PreviewPolicy(prefix="pr-", domain="pre.example.org", data_of="shop", limit=2)
CI = Access(role=AccessRole.DEPLOY, stacks=("pr-*",), previews=POLICY)


class PreviewWorld(StandbyWorld):
    def __init__(self):
        super().__init__()
        self.put("shop", stateful("shop_db", "shop_data"))
        self.key = PutClientKey(name="ci", public_key=keys.generate().public, access=CI)
        self.do(self.key)

    def put(self, stack, *specs):
        services = tuple(evolve(spec, stack=stack) for spec in specs)
        self.do(PutStack(spec=StackSpec(name=stack, services=services)))

    def open(self, name="pr-1", policy=POLICY):
        """Open the preview, let its clone be ready, and return its row."""
        self.do(OpenPreview(name=name, policy=policy))
        self.do(MarkOpened(id=self.preview(name).id, attempt=0))
        return self.preview(name)

    def preview(self, name="pr-1"):
        return preview_named(self.view, name)

    def clean(self):
        """Let the leader finish the removal of all previews that have ended."""
        for row, _ in previews_in(self.view):
            if not row.phase.is_open:
                self.do(AdvanceRestore(id=row.id, attempt=row.attempt, phase=RestorePhase.OVER))

    def refusal(self, command):
        """Return the message with which the state refuses the command."""
        return self.propose(command).error.message
