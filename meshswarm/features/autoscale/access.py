"""Let only managers ask agents for the load of tasks."""

from meshswarm.cluster.agents.node_method import NodeMethod
from meshswarm.model.task_load import COMMAND_METHOD, USAGE_METHOD

METHODS = {USAGE_METHOD: NodeMethod(), COMMAND_METHOD: NodeMethod()}
