"""The meanings of the JSON keys of `dev kill leader`."""

from meshswarm.dev.cluster import Cost
from tools.references.source import fields_of

COST = {
    "lost": "Name of the leader that was killed",
    "leader": "Name of the new leader",
    "term": "Term of the new leader",
    "leader_s": "Seconds from the kill until it led",
    "replicas": "Number of replicas that were replaced on other nodes",
    "replaced_s": "Seconds from the kill until the last of them ran; null if there are none",
    "waiting": "Names of replicas that wait for the lost node, because it has their volumes",
    "not_replaced": "Names of replicas that fit nowhere, run once, or have a long `lost_after`",
}

SECTIONS = (("Loss of the leader", "`dev kill leader`", fields_of(Cost), COST),)
