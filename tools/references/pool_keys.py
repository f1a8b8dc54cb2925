"""The meanings of the JSON keys of `node autoscale`."""

from meshswarm.cli.pools import commands as rows
from meshswarm.model.node_pool import PoolPhase
from tools.references.source import keys_of

SECTIONS = (
    (
        "Pool",
        "`node autoscale`",
        keys_of(rows.pool_row),
        {
            "provider": "The provider's command, without the verb",
            "min": "The fewest nodes",
            "max": "The most nodes",
            "cpus": "CPUs of a new node",
            "memory_bytes": "Memory of a new node",
            "platform": "`OS/ARCH` of a new node",
            "runtimes": "Runtimes of a new node",
            "labels": "Labels that new nodes get",
            "devices": "Number of devices of a new node, by kind",
            "idle_s": "How long a node must be idle before it is drained",
            "join_timeout_s": "How long a new node may take",
            "remove_down_s": "How long a node is down until its host is deleted; null for never",
            "running": "Number of nodes in the phase `running`",
            "down": "Names of the nodes in that phase that are down",
            "coming": "Number of nodes on their way",
            "waiting_tasks": "Number of tasks that need further nodes of this pool",
            "needed_nodes": "Number of further nodes that these tasks need",
            "why": "What asks for further nodes, and why they are not added",
            "problems": "Present faults of the provider, as sentences",
            "nodes": "The pool's nodes",
        },
    ),
    (
        "Node of a pool",
        "`nodes` of `node autoscale`",
        keys_of(rows.node_row),
        {
            "phase": ", ".join(f"`{phase.value}`" for phase in PoolPhase),
            "since": "When the phase began",
            "age": "Time since then, for people",
            "why": "What the node waits for, or why it stays",
        },
    ),
)
