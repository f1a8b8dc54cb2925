"""The reference of problems: each member of `Code`, with its docstring."""

import ast
import inspect
from itertools import pairwise

from meshswarm.actions.doctor.finding import HostCode
from meshswarm.reports.problems.codes import Code, Severity

TITLES = {
    Severity.ERROR: "Errors",
    Severity.WARNING: "Warnings",
    Severity.ADVICE: "Advice",
    Severity.NOTE: "Notes",
}


def markdown() -> str:
    """Return a table of the codes for each severity.

    :raises KeyError: if a code has no docstring.
    :raises ValueError: if a code that is more than a note lacks its remedy.
    """
    texts, lines = _paragraphs(Code), []
    for severity, (meaning,) in zip(Severity, _paragraphs(Severity).values(), strict=True):
        columns = ["Code", "Alert", "Meaning", *([] if severity is Severity.NOTE else ["Remedy"])]
        lines += [f"## {TITLES[severity]}", "", meaning, ""]
        lines += [_row(columns), _row(["---"] * len(columns))]
        for code in (code for code in Code if code.severity is severity):
            alert = f"`{code.alert.value}`" if code.alert else "-"
            cells = [f"`{code.label}`", alert, *texts[code.name]]
            if len(cells) != len(columns):
                raise ValueError(f"the docstring of {code.name} needs the paragraphs {columns[2:]}")
            lines.append(_row(cells))
        lines.append("")
    lines += [
        "## Findings of doctor",
        "",
        "Only `doctor` sees these, on the host where it runs.",
        "",
    ]
    lines += [_row(["Code", "Check", "Meaning"]), _row(["---"] * 3)]
    for name, paragraphs in _paragraphs(HostCode).items():
        lines.append(_row([f"`{HostCode[name].value}`", f"`{name.lower()}`", *paragraphs]))
    return "\n".join([*lines, ""])


def _row(cells: list[str]) -> str:
    return f"| {' | '.join(cells)} |"


def _paragraphs(constants: type) -> dict[str, list[str]]:
    """Return the paragraphs of the docstring below each constant, by the constant's name."""
    (tree,) = ast.parse(inspect.getsource(constants)).body
    assert isinstance(tree, ast.ClassDef), f"{constants} is a class"
    found = {}
    for pair in pairwise(tree.body):
        match pair:
            case ast.Assign(targets=[ast.Name(id=name)]), ast.Expr(ast.Constant(str(text))):
                found[name] = [" ".join(part.split()) for part in text.split("\n\n")]
    return found
