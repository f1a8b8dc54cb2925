"""Let only managers ask agents for the traffic of the entry."""

from meshswarm.cluster.agents.node_method import NodeMethod
from meshswarm.entry.traffic import ANSWERING, COUNTS
from meshswarm.model.vitals import ANSWERS

METHODS = {COUNTS: NodeMethod(), ANSWERING: NodeMethod(), ANSWERS: NodeMethod()}
