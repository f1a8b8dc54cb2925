"""Answer `docker swarm`, by the rules in `docs/from-swarm.md`. The manager always keeps running."""

import ipaddress
import json
import os
from collections.abc import Collection

from attrs import evolve
from starlette.requests import Request
from starlette.responses import Response

from meshswarm.api.access import caller_of
from meshswarm.api.backend import Backend
from meshswarm.api.docker.bodies import (
    COUNT,
    LABELS,
    Json,
    Kept,
    MapOf,
    encoded,
    head,
    json_of,
    reply,
)
from meshswarm.api.docker.endpoint import (
    check_active,
    client_for,
    endpoint,
    flag,
    object_version,
    out_of_sequence,
    state_for,
    strict_flag,
)
from meshswarm.api.docker.nodes import address_of
from meshswarm.api.exchange import backend_of
from meshswarm.cluster.keys.data_protection import LOCK, UNLOCK_KEY_BYTES, key_id_of
from meshswarm.cluster.members.join_token import TokenContent
from meshswarm.errors import Conflict, Invalid, Unavailable
from meshswarm.formats.pasted_line import UNLOCK_KEY, encode
from meshswarm.mesh.peers import Lane, Peer, PeerRole
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.docker_objects import SEALED_TOKEN, DockerSwarm, ShownToken
from meshswarm.model.node import Availability, NodeRole
from meshswarm.store.commands import UpdateNode
from meshswarm.store.handlers import members
from meshswarm.store.lookups.docker_swarm import count_nodes, is_swarm_active, swarm_of
from meshswarm.store.topics.cluster import UnlockCluster
from meshswarm.store.topics.docker_objects import LeaveDockerSwarm, PutDockerSwarm
from meshswarm.store.view import View

CHANGING_THE_SWARM = Need(AccessRole.ADMIN, "changing the swarm")

NO_TOKEN = "NO-TOKEN-YET-run-docker-swarm-join-token-with--rotate"
"""Stands for a token that does not exist: a mere look must not let hosts join."""

NO_ADDRESS = "NO-TOKEN-since-no-manager-has-an-address"

_LAST_NODE = (
    "Removing the last manager erases all services, secrets, configs and networks. Use `--force` "
    "to ignore this message."
)


async def inspect_swarm(request: Request) -> Response:
    """Answer with the swarm. Only admins see its join tokens."""
    view, backend = await state_for(request), backend_of(request)
    check_active(view)
    tokens = {"Worker": "", "Manager": ""}
    if caller_of(request).access.role is AccessRole.ADMIN:
        tokens = {role.value.title(): _token_line(backend, view, role) for role in NodeRole}
    return reply(cluster_json(view, backend.settings.cluster.id) | {"JoinTokens": tokens})


def _token_line(backend: Backend, view: View, role: NodeRole) -> str:
    for token in swarm_of(view).tokens:
        if token.role is role and token.id in view.join_tokens:
            secret = backend.manager.encryption.unsealed(SEALED_TOKEN, token.sealed, token.key_id)
            managers = [
                Peer(name=m.name, role=PeerRole.MANAGER, public_key=m.public_key, address=m.address)
                for m in sorted(
                    members.managers(view), key=lambda manager: (manager.since_ms, manager.name)
                )
                if m.address
            ]
            line = evolve(TokenContent.new(managers), secret=secret).line()
            return line if managers else NO_ADDRESS
    return NO_TOKEN


async def init_swarm(request: Request) -> Response:
    """Make the swarm active again after `leave`, with new settings and join tokens."""
    client, backend = client_for(request, CHANGING_THE_SWARM), backend_of(request)
    body, _ = await json_of(request, INIT)
    view, me = await state_for(request), backend.settings.me.id
    if body.get("ForceNewCluster") and is_swarm_active(view):
        raise Invalid(
            "a running manager cannot force a new cluster",
            hint="after the loss of most managers: `meshswarm cluster recover`",
        )
    if is_swarm_active(view):
        raise _already_part()
    spec = body.get("Spec", {})
    row = evolve(
        swarm_of(view),
        has_left=False,
        posted=encoded({"Spec": kept_spec(spec), **kept_network(body), INIT_AT_MS: view.clock_ms}),
    )
    locks = body.get("AutoLockManagers") or _wants_lock(spec)
    new_key = os.urandom(UNLOCK_KEY_BYTES) if locks and not view.cluster_locks else None
    await _put(request, view, row, tuple(NodeRole), new_key)
    if "Availability" in body:
        await client.propose(
            UpdateNode(node_id=me, availability=Availability(body["Availability"]))
        )
    return reply(me)


async def update_swarm(request: Request) -> Response:
    """Replace the swarm's settings, its tokens or its unlock key."""
    client = client_for(request, CHANGING_THE_SWARM)
    spec, _ = await json_of(request, SPEC)
    roles = [role for role in NodeRole if strict_flag(request, f"rotate{role.value.title()}Token")]
    rotates_key = strict_flag(request, "rotateManagerUnlockKey")
    view = await state_for(request)
    check_active(view)
    if object_version(request, "swarm") != swarm_version(view):
        raise out_of_sequence()
    row = swarm_of(view)
    posted = json.loads(row.posted)
    if _rotations(spec) not in (0, _rotations(posted.get("Spec", {}))):
        raise no_authority("there is no root certificate to rotate")
    row = evolve(row, posted=encoded(posted | {"Spec": kept_spec(spec)}))
    is_locked, wanted = bool(view.cluster_locks), _wants_lock(spec)
    locks = is_locked if wanted is None else wanted
    needs_key = locks and (not is_locked or rotates_key)
    await _put(request, view, row, roles, os.urandom(UNLOCK_KEY_BYTES) if needs_key else None)
    if is_locked and not locks:
        await client.propose(UnlockCluster())
    return Response()


def _wants_lock(spec: Json) -> bool | None:
    wanted: bool | None = spec.get("EncryptionConfig", {}).get("AutoLockManagers")
    return wanted


def _rotations(spec: Json) -> int:
    return int(spec.get("CAConfig", {}).get("ForceRotate", 0))


async def _put(
    request: Request,
    view: View,
    row: DockerSwarm,
    roles: Collection[NodeRole],
    unlock_key: bytes | None,
) -> None:
    """Write the row with new tokens for these roles. Then lock the cluster with the key, if any."""
    client = client_for(request, CHANGING_THE_SWARM)
    shown, commands = [token for token in row.tokens if token.role not in roles], []
    for role in roles:
        token = TokenContent.new(())
        kept = await backend_of(request).manager.encryption.seal(SEALED_TOKEN, token.secret)
        shown.append(ShownToken(id=token.id, role=role, sealed=kept.sealed, key_id=kept.key_id))
        commands.append(token.command(role))
    if unlock_key is not None and set(view.cluster_locks) <= {row.lock_id}:
        row = evolve(row, lock_id=key_id_of(unlock_key))
    command = PutDockerSwarm(swarm=evolve(row, tokens=tuple(shown)), new_tokens=tuple(commands))
    try:
        await client.propose(command)
    except Conflict as error:
        if swarm_of(await backend_of(request).newest()).version != row.version:
            raise out_of_sequence() from error
        raise
    if unlock_key is not None:
        body = {"rotate": bool(view.cluster_locks)}
        await client.call(Lane.CONTROL, LOCK, body, payloads=(unlock_key,))


async def leave_swarm(request: Request) -> Response:
    """Empty a cluster of one node. Refused without `force`, and with several nodes."""
    client = client_for(request, CHANGING_THE_SWARM)
    view = await state_for(request)
    if not is_swarm_active(view):
        raise Unavailable("This node is not part of a swarm")
    if not flag(request, "force"):
        raise Unavailable(
            "You are attempting to leave the swarm on a node that is participating as a manager. "
            + (_LAST_NODE if count_nodes(view) <= 1 else "Use `meshswarm node leave`.")
        )
    # With several nodes the store refuses, and not with 503: docker-py takes that for success.
    await client.propose(LeaveDockerSwarm())
    return Response()


async def join_swarm(request: Request) -> Response:
    """Refuse: a running manager belongs to its cluster."""
    if is_swarm_active(await state_for(request, CHANGING_THE_SWARM)):
        raise _already_part()
    raise Invalid(
        "a running manager cannot join another cluster",
        hint="stop it, and run `meshswarm node join TOKEN` with an empty data directory",
    )


def _already_part() -> Unavailable:
    return Unavailable(
        "This node is already part of a swarm. A manager of meshswarm needs neither `init` nor "
        "`join`; other hosts join it with `meshswarm node join TOKEN`."
    )


async def unlock_key(request: Request) -> Response:
    """Answer with the unlock key, which managers have in memory; empty without a lock."""
    view = await state_for(request, Need(AccessRole.ADMIN, "reading the unlock key"))
    check_active(view)
    protection = backend_of(request).manager.protection
    lines = [encode(UNLOCK_KEY, await protection.found(key_id)) for key_id in view.cluster_locks]
    return reply({"UnlockKey": "".join(lines)})


async def unlock_swarm(request: Request) -> Response:
    """Refuse: a manager that waits for its key serves no HTTP, so this one does not wait."""
    check_active(await state_for(request, CHANGING_THE_SWARM))
    raise Conflict("swarm is not locked", hint="for other managers: `meshswarm cluster unlock`")


ROUTES = (
    endpoint("GET", "/swarm", inspect_swarm),
    endpoint("POST", "/swarm/init", init_swarm),
    endpoint("POST", "/swarm/join", join_swarm),
    endpoint("POST", "/swarm/leave", leave_swarm),
    endpoint("POST", "/swarm/update", update_swarm),
    endpoint("GET", "/swarm/unlockkey", unlock_key),
    endpoint("POST", "/swarm/unlock", unlock_swarm),
)


# --- the cluster and its settings as those of a swarm ---------------------------------------------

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
