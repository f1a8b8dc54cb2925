"""Define `Home`: the nodes to which data or co-location lead a slot."""

from attrs import frozen

from meshswarm.ids import NodeId


@frozen(kw_only=True)
class Home:
    """The nodes that have a slot's volumes."""

    places: tuple[tuple[str, frozenset[NodeId]], ...]
    """Each volume that some node has, with the nodes that have it."""
    nodes: frozenset[NodeId]
    """The nodes that have all of these volumes."""
    is_firm: bool
    """Whether the slot waits for these nodes. If not, it starts elsewhere when they do not take
    it."""
    is_own: bool
    """Whether the slot itself used the volumes, not only another service."""
    unnamed: str = ""
    """The name in `places` that stands for the slot's unnamed volumes."""
    transfer: str = ""
    """The transfer of these volumes for which the slot waits, in words."""
    company: str = ""
    """If co-location leads the slot to these nodes: with which services it runs, and why."""
