"""Define the settings of a node's network."""

from attrs import frozen

from meshswarm.model.network import DEFAULT_POOL


@frozen(kw_only=True)
class NetworkSettings:
    """The `[network]` section of the settings; config/node.toml explains each value."""

    overlay: bool = True
    pool: str = DEFAULT_POOL
    address: str = ""
    wireguard: bool = True
    drain_ms: int = 10_000
