"""The meanings of the JSON keys of `stack history` and `stack diff`."""

REVISION = {
    "revision": "Its number within the stack",
    "created": "When the cluster accepted the deploy or rollback",
    "by": "Name of the client's key; null for a rollback that the cluster began",
    "commit": "The git commit of the project's folder; null if it had none",
    "author": "The author that the commit names; null unless a git source deployed it",
    "message": "The text after `-m`, or the subject of a git source's commit",
    "restores": "The revision to which a rollback has returned; null for a deploy",
    "outcome": "`deploying`, `succeeded`, `failed`, `rolled_back` or `superseded`",
    "reason": "Why it has not succeeded",
}

DIFFERENCE = {
    "kind": "`service`, `job`, `config` or `secret`",
    "name": "Its full name, or the path of a file of the project",
    "verb": "`added`, `removed` or `changed`",
    "changes": "The changed values of a service or job. `old` and `new` are null for "
    "values that may be secret",
}
