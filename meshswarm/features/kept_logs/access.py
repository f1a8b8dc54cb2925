"""Let each client read the kept logs of the stacks that it may see."""

from meshswarm.cluster.agents.node_method import NodeMethod
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.kept_logs import LIST_KEPT, READ_KEPT

METHODS = dict.fromkeys(
    (LIST_KEPT, READ_KEPT), NodeMethod(need=Need(AccessRole.VIEW), is_by_stack=True)
)
