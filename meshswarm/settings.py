"""Read settings from a TOML file and the environment, and report all errors at once.

`load_settings` reads a node's file (config/node.toml shows every setting with its default), and
`load_client_context` the file that tells a client how to reach the managers. The variable
`MESHSWARM_SECTION_KEY` overrides `key` of `[section]`: lists are separated by commas, and maps are
`name=value` pairs separated by commas. Relative paths start at the file's folder.

To add a setting, add a field here with its default, range and unit, and the same line to
config/node.toml.
"""

import re
from collections.abc import Iterator, Mapping
from enum import Enum
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

from attrs import Attribute, Factory, field, frozen
from attrs.validators import and_, ge, le, min_len

from meshswarm.agent.devices import offers_of
from meshswarm.formats.toml_schema import TomlFile
from meshswarm.ids import ClusterId, NodeId, node_id_of
from meshswarm.model.access import AccessRole
from meshswarm.model.network import DEFAULT_POOL, check_pool
from meshswarm.model.node import NodeRole
from meshswarm.model.powers import POWERS
from meshswarm.model.service import RuntimeKind

USUAL_DATA_DIR = Path("/var/lib/meshswarm")
HOST_SOCKET = Path("/run/meshswarm/docker.sock")

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
_ADDRESS = re.compile(r"(\[[0-9A-Fa-f:.]+\]|[^\s:\[\]]+):(\d{1,5})")
_HOST = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,252}|[0-9A-Fa-f]*(:[0-9A-Fa-f]*){2,7}")
_Z85_KEY = re.compile(rb"[0-9A-Za-z.\-:+=^!/*?&<>()\[\]{}@%$#]{40}")


def _is_name(_: object, attribute: Attribute[Any], value: Any) -> None:
    if not _NAME.fullmatch(value):
        allowed = "1 to 63 letters, digits, `-`, `_` and `.`, with a letter or digit first"
        raise ValueError(f"'{attribute.name}' must be {allowed}: {value!r}")


def _is_address(_: object, attribute: Attribute[Any], value: Any) -> None:
    match = _ADDRESS.fullmatch(value)
    if match is None or int(match[2]) > 65535:
        form = "HOST:PORT, an IPv6 address in brackets ([fd00::1]:4747)"
        raise ValueError(f"'{attribute.name}' must be {form}: {value!r}")


def _is_address_or_empty(_: object, attribute: Attribute[Any], value: Any) -> None:
    if value:
        _is_address(None, attribute, value)


def _are_hosts(_: object, attribute: Attribute[Any], value: Any) -> None:
    for host in value:
        if not _HOST.fullmatch(host):
            form = "host names or IP addresses, without a port"
            raise ValueError(f"'{attribute.name}' must be {form}: {host!r}")


def _has_certificate(section: Any, attribute: Attribute[Any], value: Any) -> None:
    if value is not None and section.cert_file is None:
        raise ValueError(f"'{attribute.name}' needs 'cert_file'")


def _is_public_key(_: object, attribute: Attribute[Any], value: Any) -> None:
    if not _Z85_KEY.fullmatch(value):
        raise ValueError(f"'{attribute.name}' must be the 40 characters of a key file's `public`")


def _are_devices(_: object, attribute: Attribute[Any], value: Any) -> None:
    try:
        offers_of(value)
    except ValueError as error:
        raise ValueError(f"'{attribute.name}': {error}") from error


def _is_pool(_: object, attribute: Attribute[Any], value: Any) -> None:
    try:
        check_pool(value)
    except ValueError as error:
        form = f"an IPv4 range such as {DEFAULT_POOL}"
        raise ValueError(f"'{attribute.name}' must be {form}: {error}") from error


def _is_ipv4_or_empty(_: object, attribute: Attribute[Any], value: Any) -> None:
    try:
        IPv4Address(value or 0)
    except ValueError as error:
        raise ValueError(f"'{attribute.name}' must be an IPv4 address: {value!r}") from error


def _is_absolute(_: object, attribute: Attribute[Any], value: Any) -> None:
    if not value.startswith("/"):
        raise ValueError(f"'{attribute.name}' must be an absolute path: {value!r}")


def _is_absolute_or_empty(_: object, attribute: Attribute[Any], value: Any) -> None:
    _is_absolute(None, attribute, value or "/")


def _is_pool_size(_: object, attribute: Attribute[Any], value: Any) -> None:
    if value != 0 and value < 256 << 20:
        raise ValueError(f"'{attribute.name}' must be 0, or at least 256 MiB: {value}")


def _are_powers(_: object, attribute: Attribute[Any], value: Any) -> None:
    unknown = [name for name in value if name not in POWERS]
    if unknown:
        known = ", ".join(sorted(POWERS))
        raise ValueError(f"'{attribute.name}': `{unknown[0]}` is not one of {known}")


# --- the sections of a node's file ----------------------------------------------------------------


class LogLevel(Enum):
    """The lowest level of messages that are logged."""

    DEBUG = "debug"
    INFO = "info"
    WARNING = "warning"
    ERROR = "error"


@frozen(kw_only=True)
class ClusterSection:
    """[cluster]: the cluster of this node. Data of another cluster is refused."""

    id: ClusterId = field(validator=_is_name)
    name: str = field(default="meshswarm", validator=_is_name)


@frozen(kw_only=True)
class NodeSection:
    """[node]: this node itself."""

    name: str = field(validator=_is_name)
    data_dir: Path = USUAL_DATA_DIR
    expects_data: bool = False
    """Whether an empty data directory means that data was lost."""
    standby_by_default: bool = False
    labels: Mapping[str, str] = Factory(dict)
    witness: bool = False


@frozen(kw_only=True)
class MeshSection:
    """[mesh]: the address on which this node listens, and its key."""

    listen: str = field(default="0.0.0.0:4747", validator=_is_address)
    key_file: Path | None = None
    """None means `node.key` in the data directory."""


@frozen(kw_only=True)
class RaftSection:
    """[raft]: the timing of consensus, and the size of its log."""

    heartbeat_ms: int = field(default=100, validator=and_(ge(10), le(10_000)))
    election_timeout_ms: int = field(default=1000, validator=and_(ge(50), le(100_000)))
    """The actual timeout is random, between this and twice this time."""
    snapshot_entries: int = field(default=10_000, validator=ge(100))
    trailing_entries: int = field(default=10_000, validator=ge(0))
    snapshot_bytes_per_s: int = field(default=32 << 20, validator=ge(64 << 10))
    max_append_bytes: int = field(default=1 << 20, validator=and_(ge(1 << 20), le(8 << 20)))
    max_inflight: int = field(default=16, validator=and_(ge(1), le(1024)))
    max_uncommitted_bytes: int = field(default=64 << 20, validator=ge(4096))
    shallow_sleep: bool = True
    """Accepted without effect, so that the files of earlier versions still load."""


@frozen(kw_only=True)
class LivenessSection:
    """[liveness]: when a silent node counts as down."""

    beat_ms: int = field(default=1000, validator=and_(ge(50), le(60_000)))
    suspect_ms: int = field(default=2000, validator=and_(ge(100), le(600_000)))
    down_ms: int = field(default=4000, validator=and_(ge(200), le(3_600_000)))
    restart_ms: int = field(default=60_000, validator=and_(ge(0), le(3_600_000)))
    """How long the tasks of a restarting node wait for it. With 0, nodes announce no restart."""
    shutdown_ms: int = field(default=60_000, validator=and_(ge(0), le(600_000)))
    """How long a host that shuts down waits for its tasks to move. With 0, no task moves."""
    reboot_ms: int = field(default=300_000, validator=and_(ge(1_000), le(3_600_000)))
    """How long a host that has shut down may be away before it is down."""
    forget_ms: int = field(default=0, validator=and_(ge(0), le(31_536_000_000)))
    """After how much time dead workers are forgotten. 0 means never."""
    storm_percent: int = field(default=55, validator=and_(ge(1), le(100)))
    storm_after_ms: int = field(default=300_000, validator=and_(ge(1_000), le(86_400_000)))
    storm_pause_ms: int = field(default=60_000, validator=and_(ge(100), le(3_600_000)))
    flap_downs: int = field(default=3, validator=and_(ge(1), le(16)))
    flap_window_ms: int = field(default=600_000, validator=and_(ge(1_000), le(86_400_000)))
    flap_first_ms: int = field(default=10_000, validator=and_(ge(100), le(3_600_000)))
    flap_max_ms: int = field(default=600_000, validator=and_(ge(100), le(86_400_000)))


@frozen(kw_only=True)
class SchedulingSection:
    """[scheduling]: where tasks run."""

    rebalance: bool = False


@frozen(kw_only=True)
class AgentSection:
    """[agent]: how this node runs tasks."""

    runtimes: tuple[RuntimeKind, ...] = (RuntimeKind.DOCKER,)
    devices: tuple[str, ...] = field(default=(), validator=_are_devices)
    """`KIND=ID` for each device, or `KIND=NUMBER`."""
    forbid: tuple[str, ...] = field(default=(), validator=_are_powers)
    """The powers over the host that no container gets on this node, by their names in Compose."""
    docker_host: str = ""
    """The address of the engine, as in $DOCKER_HOST. Empty means the usual or rootless one."""
    max_parallel_starts: int = field(default=8, validator=and_(ge(1), le(64)))
    log_bytes_max: int = field(default=10 << 20, validator=ge(64 << 10))
    """The size of each of a container's two log files, and of each stream of a plain process."""
    image_cache_bytes: int = field(default=10 << 30, validator=ge(0))
    build_cache_bytes: int = field(default=5 << 30, validator=ge(0))
    build_memory_bytes: int = field(default=0, validator=ge(0))
    low_disk_bytes: int = field(default=2 << 30, validator=ge(0))
    low_disk_percent: int = field(default=10, validator=and_(ge(0), le(75)))
    """A disk is low if its free space is below both `low_disk_bytes` and this share of its size."""
    files_dir: str = ""
    """Empty means a folder on one of the host's usual tmpfs."""
    volume_pool_dir: str = field(default="/var/lib/meshswarm-volumes", validator=_is_absolute)
    volume_pool_device: str = field(default="", validator=_is_absolute_or_empty)
    volume_pool_max_bytes: int = field(default=0, validator=_is_pool_size)


@frozen(kw_only=True)
class NetworkSection:
    """[network]: how this node's tasks reach those on other hosts."""

    overlay: bool = True
    pool: str = field(default=DEFAULT_POOL, validator=_is_pool)
    address: str = field(default="", validator=_is_ipv4_or_empty)
    """Empty means the address from which this host reaches the managers."""
    wireguard: bool = True
    drain_ms: int = field(default=10_000, validator=and_(ge(0), le(600_000)))


@frozen(kw_only=True)
class HttpSection:
    """[http]: the HTTP server of a manager."""

    enabled: bool = True
    socket: Path | None = None
    """None means `HOST_SOCKET`, or a socket in a data directory that is not the usual one."""
    listen: str = field(default="", validator=_is_address_or_empty)
    """Empty means no TCP port."""
    names: tuple[str, ...] = field(default=(), validator=_are_hosts)
    cert_file: Path | None = None
    """None means a certificate of the cluster's own authority."""
    key_file: Path | None = field(default=None, validator=_has_certificate)


@frozen(kw_only=True)
class StoreSection:
    """[store]: the disk of the replicated log."""

    min_free_bytes: int = field(default=256 << 20, validator=ge(0))


@frozen(kw_only=True)
class LogSection:
    """[log]: the messages that the node writes to stderr."""

    level: LogLevel = LogLevel.INFO


@frozen(kw_only=True)
class PeerRow:
    """[[peers]]: one node of the cluster, this node included."""

    name: str = field(validator=_is_name)
    public_key: bytes = field(validator=_is_public_key)
    address: str = field(default="", validator=_is_address_or_empty)
    role: NodeRole = NodeRole.MANAGER

    @property
    def id(self) -> NodeId:
        """The id that is derived from the node's key."""
        return node_id_of(self.public_key)


@frozen(kw_only=True)
class ClientRow:
    """[[clients]]: one key that may use the cluster."""

    name: str = field(validator=_is_name)
    public_key: bytes = field(validator=_is_public_key)
    role: AccessRole = AccessRole.ADMIN
    stacks: tuple[str, ...] = ()


@frozen(kw_only=True)
class Settings:
    """All settings of a node."""

    cluster: ClusterSection
    node: NodeSection
    mesh: MeshSection
    raft: RaftSection
    liveness: LivenessSection
    scheduling: SchedulingSection
    agent: AgentSection
    network: NetworkSection = NetworkSection()
    http: HttpSection = HttpSection()
    store: StoreSection
    log: LogSection
    peers: tuple[PeerRow, ...]
    clients: tuple[ClientRow, ...] = ()

    @property
    def me(self) -> PeerRow:
        """The row of this node."""
        return next(peer for peer in self.peers if peer.name == self.node.name)

    @property
    def managers(self) -> tuple[PeerRow, ...]:
        """The rows of the nodes that run Raft."""
        return tuple(peer for peer in self.peers if peer.role is NodeRole.MANAGER)

    @property
    def key_file(self) -> Path:
        """The file of this node's key pair."""
        return self.mesh.key_file or self.node.data_dir / "node.key"

    @property
    def http_socket(self) -> Path:
        """The Unix socket of this node's HTTP server. Further nodes on a host have their own."""
        data_dir = self.node.data_dir
        usual = HOST_SOCKET if data_dir == USUAL_DATA_DIR else data_dir / HOST_SOCKET.name
        return self.http.socket or usual


# --- a client's context ---------------------------------------------------------------------------


@frozen(kw_only=True)
class ClientSection:
    """[client]: the name and key of the client."""

    name: str = field(validator=_is_name)
    key_file: Path = Path("client.key")


@frozen(kw_only=True)
class ManagerRow:
    """[[managers]]: one manager that answers clients."""

    name: str = field(validator=_is_name)
    address: str = field(validator=_is_address)
    public_key: bytes = field(validator=_is_public_key)

    @property
    def id(self) -> NodeId:
        """The id that is derived from the manager's key."""
        return node_id_of(self.public_key)


@frozen(kw_only=True)
class ClientContext:
    """All that a client needs to reach a cluster."""

    cluster: ClusterSection
    client: ClientSection
    managers: tuple[ManagerRow, ...] = field(validator=min_len(1))


# --- loading --------------------------------------------------------------------------------------


def load_settings(file: Path, environment: Mapping[str, str]) -> Settings:
    """Return the node's settings from `file`, overridden by `environment`.

    :raises NotFound: if there is no such file.
    :raises Invalid: with a detail for each error in the file and the environment.
    """
    hint = "`meshswarm config init --node NAME=HOST:PORT --out DIR` writes the files of a cluster"
    toml = TomlFile(file, environment, hint)
    settings = toml.read(Settings)
    for path, contradiction in _contradictions(settings):
        toml.fault(path, contradiction)
    toml.refuse_faults()
    return settings


def load_client_context(file: Path) -> ClientContext:
    """Return the client context in `file`.

    :raises NotFound: if there is no such file.
    :raises Invalid: with a detail for each error in the file.
    """
    hint = (
        "name another with `--context PATH`; `meshswarm config init` and `meshswarm dev` write one"
    )
    return TomlFile(file, {}, hint).read(ClientContext)


def _contradictions(settings: Settings) -> Iterator[tuple[str, str]]:
    """Yield the path of each setting that does not fit the others, and the reason."""
    raft, liveness = settings.raft, settings.liveness
    if raft.election_timeout_ms < 5 * raft.heartbeat_ms:
        yield (
            "raft.election_timeout_ms",
            f"must be at least five heartbeats ({5 * raft.heartbeat_ms} ms), or one lost packet "
            f"deposes a leader: {raft.election_timeout_ms}",
        )
    if not liveness.beat_ms < liveness.suspect_ms < liveness.down_ms:
        yield "liveness.down_ms", "must be above `suspect_ms`, and that above `beat_ms`"
    if liveness.storm_after_ms < liveness.down_ms:
        yield (
            "liveness.storm_after_ms",
            "must not be below `down_ms`: the mass-outage guard only adds time",
        )
    if liveness.flap_max_ms < liveness.flap_first_ms:
        yield "liveness.flap_max_ms", "must not be below `flap_first_ms`"
    if settings.node.witness and settings.agent.runtimes:
        yield "agent.runtimes", "must be [] with `node.witness`: a witness runs no tasks"
    if not settings.managers:
        yield "peers", "must hold at least one manager"
    if settings.node.name not in {peer.name for peer in settings.peers}:
        yield "node.name", f"must be the name of one of the peers: {settings.node.name!r}"
    yield from _unfit_roles(settings)
    yield from _repeated(settings)


def _unfit_roles(settings: Settings) -> Iterator[tuple[str, str]]:
    """Yield settings of nodes and clients that do not fit their roles."""
    for number, peer in enumerate(settings.peers):
        if peer.role is NodeRole.MANAGER and not peer.address:
            yield f"peers[{number}].address", f"is required: `{peer.name}` is a manager"
    for number, client in enumerate(settings.clients):
        if client.stacks and client.role is not AccessRole.DEPLOY:
            path = f"clients[{number}].stacks"
            yield path, f'can only limit the role "deploy", not "{client.role.value}"'


def _repeated(settings: Settings) -> Iterator[tuple[str, str]]:
    """Yield names, addresses and keys that are used twice but must be unique."""
    rows: list[tuple[str, PeerRow | ClientRow]] = [
        *((f"peers[{number}]", peer) for number, peer in enumerate(settings.peers)),
        *((f"clients[{number}]", client) for number, client in enumerate(settings.clients)),
    ]
    seen: dict[object, str] = {}
    for path, row in rows:
        for key in ("name", "address", "public_key"):
            value = getattr(row, key, "")
            first = seen.setdefault((key, value), path)
            if value and first != path:
                yield f"{path}.{key}", f"is that of {first} already"
