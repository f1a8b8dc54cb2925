"""Replace the variables in a file's values, before the file is merged with others."""

from attrs import evolve

from meshswarm.compose.diagnostics import Unfit
from meshswarm.compose.source import yaml_source
from meshswarm.compose.source.interpolate import Variables


def expanded(node: yaml_source.Node, variables: Variables) -> yaml_source.Node:
    """Return the tree with its variables replaced. Keys are not changed.

    Errors and unset variables are reported later, when the value is read.
    """
    match node:
        case yaml_source.Scalar(value=str() as text) if "$" in text:
            return _scalar(node, text, variables)
        case yaml_source.Scalar():
            return node
        case yaml_source.Sequence(items=items):
            values = tuple(expanded(item, variables) for item in items)
            return node if yaml_source.is_same(values, items) else evolve(node, items=values)
        case yaml_source.Mapping(entries=entries):
            named = tuple(
                yaml_source.with_value(entry, expanded(entry.value, variables)) for entry in entries
            )
            return node if yaml_source.is_same(named, entries) else evolve(node, entries=named)


def _scalar(node: yaml_source.Scalar, text: str, variables: Variables) -> yaml_source.Scalar:
    try:
        value, error = variables.expand(text), ""
    except Unfit as unfit:
        value, error = "", str(unfit)
    return evolve(node, value=value, error=error, unset=variables.take_unset())
