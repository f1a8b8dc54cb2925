"""Record the CPU architecture of PostgreSQL's files, and compare it with that of a restore.

The files are not portable. For example, `pg_trgm` orders its indexes by C's `char`, which is signed
on x86-64 and unsigned on arm64.
"""

from attrs import evolve

from meshswarm.control.scheduling.filters import arch_of
from meshswarm.model.backup import Part
from meshswarm.model.databases import POSTGRES, database_of
from meshswarm.model.node import Node
from meshswarm.store.lookups.backups import dump_of, spec_named
from meshswarm.store.view import View


def with_arch(view: View, part: Part) -> Part:
    """Return a newly saved part, with its node's architecture if it has PostgreSQL's files."""
    specs = filter(None, (spec_named(view, slot.rpartition(".")[0]) for slot in part.slots))
    is_mounted = any(database_of(spec.task) == POSTGRES for spec in specs)
    is_postgres = part.recovery or (is_mounted and not dump_of(view, part.name))
    node = view.node_named(part.node) if is_postgres else None
    return evolve(part, arch=arch_of(node)) if node else part


def foreign_arch(part: Part, node: Node) -> str:
    """Return the node's architecture if another one has written the part; else ""."""
    return arch_of(node) if part.arch not in ("", arch_of(node)) else ""
