"""Let clients that may deploy ask what lies at a path of a node's host."""

from meshswarm.cluster.agents.node_method import NodeMethod
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.host_data import LOOK_METHOD

METHODS = {LOOK_METHOD: NodeMethod(need=Need(AccessRole.DEPLOY, "looking at paths of hosts"))}
