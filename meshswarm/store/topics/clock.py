"""Define the command that corrects the log's time. It belongs to `store.commands.Simple`."""

from attrs import frozen


@frozen(kw_only=True)
class SetClockBack:
    """Set the log's time back from `from_ms` to the true time `to_ms`, with the times in all rows.

    Deadlines keep the time that they had left, and events keep their order. No row gets a new
    version.
    """

    from_ms: int
    to_ms: int
    since_ms: int
    """Earlier log times are taken to be right, and stay."""
