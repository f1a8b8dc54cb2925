"""List what a client needs for each call, stream and table of a manager.

`store.command_registry` says the same of commands. The manager to which a client speaks checks all
of this. So the other managers carry out what it forwards without another check.
"""

from collections.abc import Mapping

from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.access import AccessRole, Need, check_role
from meshswarm.store.view import Key, Table

ADMIN, DEPLOY, VIEW = AccessRole.ADMIN, AccessRole.DEPLOY, AccessRole.VIEW

NEEDS: Mapping[str, Need] = {
    "applied": Need(VIEW),
    "autoscale.status": Need(VIEW),
    "backup": Need(ADMIN, "backing up the cluster"),
    # `http_access` lets only admins use these for other clients.
    "credential.end": Need(VIEW),
    "credential.put": Need(VIEW),
    "credential.sign": Need(VIEW),
    "http.input": Need(VIEW),
    "http.tunnel": Need(VIEW),
    "elect": Need(ADMIN, "electing a leader"),
    "entry.dns": Need(ADMIN, "asking a DNS provider"),
    "entry.status": Need(VIEW),
    "git.keys": Need(ADMIN, "reading the keys for git"),
    "git.login": Need(ADMIN, "adding or changing a git source"),
    "git.port": Need(ADMIN, "reading the keys for git"),
    "lock": Need(ADMIN, "locking the cluster"),
    "unlock": Need(ADMIN, "unlocking a manager"),
    "files": Need(VIEW),
    "files.watch": Need(VIEW),
    "log": Need(VIEW),
    # Whoever looks for a fault needs the output of tasks. The role `view` of Kubernetes has it too.
    "logs": Need(VIEW),
    # `node_methods` has the needs of each method that these pass on.
    "node.call": Need(VIEW),
    "node.stream": Need(VIEW),
    "node.way": Need(VIEW),
    "pipe": Need(DEPLOY, "running commands in tasks and copying their files"),
    "pipe.input": Need(DEPLOY, "running commands in tasks and copying their files"),
    "propose": Need(DEPLOY, "changing anything"),
    "reaches": Need(ADMIN, "connecting managers to a node"),
    "read": Need(VIEW),
    "read.old": Need(VIEW),
    "registry.prefetch": Need(DEPLOY, "fetching images"),
    "registry.resolve": Need(DEPLOY, "asking registries"),
    "rows": Need(VIEW),
    "seal": Need(DEPLOY, "storing secrets"),
    "stats": Need(VIEW),
    "status": Need(VIEW),
    "status.relay": Need(VIEW),
    "managers": Need(VIEW),
    "vitals.now": Need(VIEW),
    "vitals.week": Need(ADMIN, "reading curves outside the dashboard"),
    "watch": Need(VIEW),
}

TABLE_NEEDS: Mapping[Table, Need] = {
    Table.SECRETS: Need(DEPLOY, "listing secrets"),
    Table.SECRETS_KEYS: Need(DEPLOY, "listing secrets"),
    Table.KEPT_FILES: Need(DEPLOY, "listing earlier secrets"),
    Table.REGISTRY_LOGINS: Need(DEPLOY, "listing logins for registries"),
    Table.DOCKER_SWARMS: Need(ADMIN, "listing join tokens"),
    Table.CREDENTIALS: Need(ADMIN, "listing credentials"),
    Table.JOIN_TOKENS: Need(ADMIN, "listing join tokens"),
    Table.NODE_POOLS: Need(ADMIN, "listing the pools of nodes"),
    Table.ALERT_RECEIVERS: Need(ADMIN, "listing the receivers of alerts"),
}
"""The tables that are not for everybody. Contents of secrets are encrypted in them."""


def visible(peer: Peer, tables: frozenset[Table]) -> frozenset[Table]:
    """Return the tables that the peer may see, so that it can ask for all.

    :raises Denied: if it may see none of them.
    """
    if peer.role is not PeerRole.CLIENT:
        return tables
    hidden = [table for table in tables if not peer.access.role.includes(_need(table).role)]
    if hidden and len(hidden) == len(tables):
        check_role(peer.name, peer.access, _need(min(hidden, key=lambda table: table.value)))
    return tables.difference(hidden)


def check_keys(peer: Peer, keys: set[Key]) -> None:
    """Raise `Denied` if the peer may not see one of these rows."""
    if peer.role is PeerRole.CLIENT:
        for table in {table for table, _ in keys}:
            check_role(peer.name, peer.access, _need(table))


def _need(table: Table) -> Need:
    return TABLE_NEEDS.get(table) or Need(VIEW)
