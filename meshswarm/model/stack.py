"""Define stacks: services that are deployed and removed together, as one Compose file describes
them."""

from attrs import frozen

from meshswarm.ids import Version
from meshswarm.model.job import JobSpec
from meshswarm.model.service import ServiceSpec


@frozen(kw_only=True)
class StackSpec:
    """Everything that one `deploy` asks for. Each service's `stack` is the stack's `name`."""

    name: str
    services: tuple[ServiceSpec, ...]
    jobs: tuple[JobSpec, ...] = ()
    configs: tuple[str, ...] = ()
    """Full names of the configs that belong to the stack. Their content must be stored
    beforehand."""
    secrets: tuple[str, ...] = ()
    """Full names of the secrets that belong to the stack."""


@frozen(kw_only=True)
class Stack:
    """A stack in the store. Its services are found by their `stack`."""

    name: str
    version: Version
    created_at_ms: int
    updated_at_ms: int
    configs: tuple[str, ...] = ()
    """Configs that are removed with the stack."""
    secrets: tuple[str, ...] = ()
    revision: int = 0
    """The number of the stack's latest revision; 0 if it has none."""
    outlives_parts: bool = False
    """Whether the stack stays when its last service or job goes. A deploy resets this."""


@frozen(kw_only=True)
class Owner:
    """The stack to which an object belongs. The row outlives the stack, as a volume's data does."""

    kind: str
    """`volume`, or `stack` for the name of a stack itself."""
    name: str
    """A volume's name may have placeholders for the task or node."""
    stack: str
    """Empty if a service outside all stacks has defined the object."""
    version: Version = Version(0)

    @property
    def key(self) -> str:
        """Return `KIND/NAME`, which is unique in the cluster."""
        return f"{self.kind}/{self.name}"


def specs_of(stack: StackSpec) -> list[ServiceSpec]:
    """Return the specs of the stack's services, and those for the runs of its jobs."""
    return [*stack.services, *(job.service for job in stack.jobs)]
