"""The meanings of the JSON keys of problems, and of the findings of `doctor`."""

from meshswarm.actions.doctor.finding import Level
from meshswarm.cli.doctor import command as doctor
from meshswarm.reports.problems.codes import Severity
from meshswarm.reports.problems.problem import problem_row
from meshswarm.reports.verdict import Survival, caveat_row, verdict_row
from tools.references.source import keys_of

_CAUSE = "`CODE/SUBJECT` of the problem that has caused it"

SECTIONS = (
    (
        "Problems",
        "`problems` of `why` and of `status`, which has `null` there if the state cannot be read",
        keys_of(problem_row),
        {
            "code": "Its [code](problems.md)",
            "subject": "Name of the node, service, job, volume, certificate, stack or git source",
            "severity": ", ".join(f"`{severity.value}`" for severity in Severity),
            "since_ms": "When it began",
            "sentence": "What is wrong, in at most 100 characters unless names are long",
            "cause": _CAUSE,
            "details": "Further clauses",
            "remedies": "Each with `step`, `harm`, `command`, and the `node` on which to run it; "
            "the least harmful first",
        },
    ),
    (
        "Verdicts",
        "`verdicts` of `status`, and `verdict` of `plan` and `up`",
        keys_of(verdict_row),
        {
            "survives": "Whether the stack would [come back](verdict.md) if any one server lost "
            "its power now",
            "outcome": ", ".join(f"`{outcome.value}`" for outcome in Survival),
            "back_s": "The longest outage in seconds; `null` unless the stack comes back",
            "loss_s": "The most seconds of writes that are lost; `null` likewise",
            "fatal_nodes": "Names of the nodes whose loss the stack would not survive",
            "sentence": "The verdict in words, without its exceptions",
            "exceptions": "Its [exceptions](#exceptions-of-a-verdict), the fatal ones first",
        },
    ),
    (
        "Exceptions of a verdict",
        "`exceptions` of a verdict",
        keys_of(caveat_row),
        {
            "code": "Its [code](verdict.md#exceptions)",
            "sentence": "What would happen",
            "help": "What helps",
            "services": "Names of the services that it concerns",
            "is_fatal": "Whether the stack does not come back because of it",
        },
    ),
    (
        "Findings",
        "`doctor`",
        keys_of(doctor.row_of),
        {
            "check": "The check as one word, such as `clock`",
            "code": "Its [code](problems.md); `null` if the check has passed",
            "cause": _CAUSE,
            "level": ", ".join(f"`{level.value}`" for level in Level),
            "what": "What was found",
            "where": "The node or file on which to look; empty means this host",
            "hint": "The command that helps",
        },
    ),
)
