"""Describe the cluster as Docker describes a swarm, and read a swarm's settings."""

import ipaddress
import json

from meshswarm.api.backend import Backend
from meshswarm.api.docker.bodies import COUNT, LABELS, Json, Kept, MapOf
from meshswarm.api.docker.node_json import address_of
from meshswarm.api.docker.replies import head
from meshswarm.errors import Invalid
from meshswarm.model.node import NodeRole
from meshswarm.store.lookups.docker_swarm import is_swarm_active, swarm_of
from meshswarm.store.view import View

WITHOUT_EFFECT = (
    "WARNING: meshswarm answers for this swarm. Its nodes have keys, not certificates. Of the "
    "swarm's settings, only autolock has an effect: `meshswarm help from-swarm`"
)

CERTIFICATE_NS = 90 * 86_400 * 10**9

INIT_AT_MS = "InitAtMs"
"""The key in a swarm's settings for the cluster's clock at the last `swarm init`."""

SPEC = {
    "Name": str,
    "Labels": LABELS,
    "Orchestration": {"TaskHistoryRetentionLimit": Kept(int)},
    "Raft": {
        "SnapshotInterval": COUNT,
        "KeepOldSnapshots": COUNT,
        "LogEntriesForSlowFollowers": COUNT,
        "ElectionTick": COUNT,
        "HeartbeatTick": COUNT,
    },
    "Dispatcher": {"HeartbeatPeriod": COUNT},
    "CAConfig": {
        "NodeCertExpiry": COUNT,
        "ExternalCAs": [{"Protocol": str, "URL": str, "Options": MapOf(str), "CACert": str}],
        "SigningCACert": str,
        "SigningCAKey": str,
        "ForceRotate": COUNT,
    },
    "TaskDefaults": {"LogDriver": {"Name": str, "Options": MapOf(str)}},
    "EncryptionConfig": {"AutoLockManagers": Kept(bool)},
}

INIT = {
    "ForceNewCluster": bool,
    "Spec": SPEC,
    "AutoLockManagers": bool,
    "Availability": ("active", "pause", "drain"),
    "DefaultAddrPool": [str],
    "SubnetSize": range(30),
    "DataPathPort": range(49_152),
}

_DEFAULT_SPEC: Json = {
    "Labels": {},
    "Orchestration": {"TaskHistoryRetentionLimit": 5},
    "Raft": {
        "SnapshotInterval": 10_000,
        "KeepOldSnapshots": 0,
        "LogEntriesForSlowFollowers": 500,
        "ElectionTick": 10,
        "HeartbeatTick": 1,
    },
    "Dispatcher": {"HeartbeatPeriod": 5 * 10**9},
    "CAConfig": {"NodeCertExpiry": CERTIFICATE_NS},
    "TaskDefaults": {},
}
_DEFAULT_NETWORK = {"DefaultAddrPool": ["10.0.0.0/8"], "SubnetSize": 24, "DataPathPort": 4789}


def kept_spec(spec: Json) -> Json:
    """Return the part of a posted spec that is kept. Refuses what would pretend to protect."""
    if spec.get("Name", "default") != "default":
        raise Invalid('swarm spec must be named "default"')
    authority = spec.get("CAConfig", {})
    for key in ("ExternalCAs", "SigningCACert", "SigningCAKey"):
        if key in authority:
            raise no_authority(f"CAConfig.{key} cannot be used")
    if authority.get("NodeCertExpiry", CERTIFICATE_NS) < CERTIFICATE_NS:
        raise no_authority("CAConfig.NodeCertExpiry cannot be shortened")
    return {key: value for key, value in spec.items() if key in _DEFAULT_SPEC}


def no_authority(what: str) -> Invalid:
    """Return the refusal of a change of the certificate authority."""
    return Invalid(
        f"{what}: the nodes of meshswarm have keys, not certificates",
        hint="`meshswarm node rm NODE` ends a node's key for good",
    )


def kept_network(init: Json) -> Json:
    """Return the settings of networks in the body of `init`. Raises `Invalid`."""
    for pool in init.get("DefaultAddrPool", ()):
        try:
            ipaddress.IPv4Network(pool, strict=False)
        except ValueError:
            raise Invalid(f"invalid base pool {pool[:80]!r}: write it as 10.0.0.0/8") from None
    if 0 < init.get("DataPathPort", 0) < 1_024:
        raise Invalid("Datapath port is not in valid range (1024-49151)")
    return {key: init[key] for key in _DEFAULT_NETWORK if key in init}


def swarm_version(view: View) -> int:
    """Return the swarm's `Version.Index`, which also grows when meshswarm locks the cluster."""
    return max(1, swarm_of(view).version, *(lock.version for lock in view.cluster_locks.values()))


def cluster_json(view: View, cluster_id: str) -> Json:
    """Return the swarm without its join tokens."""
    row = swarm_of(view)
    posted = json.loads(row.posted)
    spec = {
        key: usual | posted.get("Spec", {}).get(key, {}) for key, usual in _DEFAULT_SPEC.items()
    }
    lock = {"AutoLockManagers": bool(view.cluster_locks)}
    born_ms = row.created_at_ms or min(
        (member.since_ms for member in view.members.values()), default=0
    )
    return {
        **head(cluster_id, swarm_version(view), born_ms, row.updated_at_ms or born_ms),
        **_DEFAULT_NETWORK,
        **{key: value for key, value in posted.items() if key in _DEFAULT_NETWORK},
        "Spec": {"Name": "default", **spec, "EncryptionConfig": lock},
        "TLSInfo": {},
        "RootRotationInProgress": False,
    }


def swarm_info(backend: Backend) -> Json:
    """Return the part `Swarm` of `GET /info`, which needs no quorum."""
    view, me = backend.view, backend.settings.me
    if not is_swarm_active(view):
        nothing = {"NodeID": "", "NodeAddr": "", "Error": "", "RemoteManagers": None}
        return nothing | {"LocalNodeState": "inactive", "ControlAvailable": False}
    managers = [node for node in view.sorted_nodes() if node.role is NodeRole.MANAGER]
    has_leader = backend.manager.driver.core.leader is not None
    return {
        "NodeID": me.id,
        "NodeAddr": address_of(view.nodes[me.id]) if me.id in view.nodes else "",
        "LocalNodeState": "active",
        "ControlAvailable": True,
        "Error": "" if has_leader else "The swarm does not have a leader: meshswarm cluster status",
        "RemoteManagers": [{"NodeID": node.id, "Addr": node.address} for node in managers],
        "Nodes": len(view.nodes),
        "Managers": len(managers),
        "Cluster": cluster_json(view, backend.settings.cluster.id),
    }
