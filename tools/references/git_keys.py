"""The meanings of the JSON keys of `meshswarm git`."""

from meshswarm.cli.git import rows
from meshswarm.model.git import SyncOutcome
from tools.references.source import keys_of

_STATES = "`following`, `reading`, `unreadable`, `paused` or `on hold`"
_SHARED = {
    "branch": "The branch that is followed",
    "trouble": "Why the repository cannot be read, as lines",
    "deploy_key": "The cluster's public SSH key for this source",
}
_STACK = {
    "source": "Name of its source",
    "source_state": _STATES,
    "path": "Its folder or Compose file in the repository",
    "commit": "Id of the last commit that changed the stack",
    "author": "The author that this commit names",
    "subject": "First line of the commit's message",
    "state": "The outcome in words; after a good commit `synced`, `drifted` or `held`",
    "outcome": ", ".join(f"`{outcome.value}`" for outcome in SyncOutcome),
    "since": "When the commit got this outcome",
    "step": "What the leader does for a pending commit, such as a build",
    "reasons": "Why the commit has not succeeded, as lines",
    "warnings": "Warnings of the commit's deploy",
    "revision": "The stack's revision that the commit has made",
    "running_commit": "Id of the commit of the stack's latest revision",
    "drift": "Changes by hand: `part`, `what`, `by`, `at`",
    "held_by": "The client whose rollback holds until a commit changes the stack",
}
_SOURCE = {
    "url": "URL of the repository",
    "state": _STATES,
    "trouble_since": "When the trouble began",
    "commit": "Id of the newest commit that the leader has read",
    "poll_s": "Seconds between two polls",
    "mend": "Whether changes by hand are undone",
    "build_on": "The node that builds images, if a user has chosen one",
    "role": "`deploy` or `admin`",
    "allowed_powers": "The powers over hosts that `--allow` has granted the source",
    "allowed_stacks": "The stacks to which the source is limited; null for all",
    "has_login": "Whether it has a token, an authority's certificate or a deploy key",
    "host_keys": "Fingerprints of the trusted keys of the SSH server",
    "stacks": "Its [stacks](#stack-from-git)",
}
_KEYS = {
    "age_recipient": "The cluster's public key, for which SOPS encrypts files",
    "webhook_path": "Path of the source's webhook",
    "webhook_urls": "The webhook's URL at each manager that has an HTTP port",
    "webhook_secret": "The secret with which the git server signs webhooks",
}

SECTIONS = (
    ("Stack from git", "`git ls`, `add` and `sync`", keys_of(rows.stack_row), _SHARED | _STACK),
    ("Git source", "`git inspect`", keys_of(rows.source_row), _SHARED | _SOURCE),
    ("Keys for git", "`git keys`", keys_of(rows.keys_row), _SHARED | _KEYS),
)
