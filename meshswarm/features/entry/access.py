"""Let only managers ask agents for the traffic of the entry."""

from meshswarm.cluster.agents.node_method import NodeMethod
from meshswarm.entry.traffic import ANSWERING, COUNTS

METHODS = {COUNTS: NodeMethod(), ANSWERING: NodeMethod()}
