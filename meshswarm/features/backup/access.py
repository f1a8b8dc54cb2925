"""Say who may let a node use a repository. All work with data is ordered by the leader."""

from meshswarm.cluster.agents.node_method import NodeMethod
from meshswarm.model import backup_messages as calls
from meshswarm.model.access import AccessRole, Need

_ENABLING = NodeMethod(need=Need(AccessRole.ADMIN, "enabling backups"))
_OF_LEADER = (calls.UNLOCK, calls.SAVE, calls.FETCH, calls.EXECUTE, calls.DISCARD)

METHODS = {calls.OPEN: _ENABLING, calls.CHECK: _ENABLING, **dict.fromkeys(_OF_LEADER, NodeMethod())}
