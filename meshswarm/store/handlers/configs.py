"""Carry out the command that creates or changes a config. `files` has the code that configs and
secrets share."""

from collections.abc import Sequence

from meshswarm.errors import Invalid, MeshswarmError
from meshswarm.formats.making import maker
from meshswarm.model.file import Config, FileKind
from meshswarm.store.commands import PutConfig
from meshswarm.store.handlers import files
from meshswarm.store.outcome import Effects
from meshswarm.store.transaction import Transaction

MAX_CONFIGS = 100_000
"""How many configs the cluster may have. Further ones are refused."""

MAX_CONFIG_BYTES = 1_000_000
"""The largest content of a config. Larger ones are refused."""


def put_config(transaction: Transaction, command: PutConfig) -> Effects:
    """Create or replace one config."""
    (result,) = put_configs(transaction, [command])
    if isinstance(result, MeshswarmError):
        raise result
    return result


def put_configs(
    transaction: Transaction, commands: Sequence[PutConfig]
) -> list[Effects | MeshswarmError]:
    """Create or replace configs, one after the other. Returns the effect of each command."""
    stored = transaction.view.configs
    rows_left = MAX_CONFIGS - len(stored)
    rows: dict[str, Config] = {}
    results: list[Effects | MeshswarmError] = []
    for command in commands:
        name = command.name
        present = rows.get(name) or stored.get(name)
        try:
            row = _row_of(transaction, command, present, rows_left)
        except MeshswarmError as error:
            results.append(error)
            continue
        if row is None:
            effect = "unchanged"
        else:
            rows[name] = row
            effect = "updated" if present else "created"
            rows_left -= present is None
        results.append(((name, effect),))
    transaction.put_configs(rows)
    return results


def _row_of(
    transaction: Transaction, command: PutConfig, present: Config | None, rows_left: int
) -> Config | None:
    """Return the row that the command writes in place of `present`; None if nothing would change.

    `rows_left` is how many more configs the cluster may have. Raises the error with which the
    command is refused.
    """
    view, name, data = transaction.view, command.name, command.data
    if command.version is not None:
        files.check_version(FileKind.CONFIG, name, present, command.version)
    if len(data) > MAX_CONFIG_BYTES:
        size = len(data)
        raise Invalid(f"config {name} holds {size} bytes; at most {MAX_CONFIG_BYTES} are kept")
    now_ms = created_at_ms = view.clock_ms
    if present is not None:
        if present.data == data and present.labels == command.labels:
            return None
        if view.pins:
            files.keep_pinned(transaction, present)
        created_at_ms = present.created_at_ms
    elif rows_left <= 0:
        raise Invalid(f"the cluster has {MAX_CONFIGS} configs, its limit")
    return _config(name, data, command.labels, view.index, created_at_ms, now_ms)


_config = maker(Config)
