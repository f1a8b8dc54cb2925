"""Find out what a commit has for one stack, without a cluster."""

import hashlib
from pathlib import Path

from meshswarm.actions.git.checkout import load_folder
from meshswarm.actions.git.fingerprint import fingerprint
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.model.git import Folder, Reading, SyncOutcome, reason_of


def read_folder(root: Path, folder: Folder, identity: str, key: bytes) -> Reading:
    """Return the stack's fingerprint, or why it has none. The same fault gives the same reading."""
    path, stack = folder.path, folder.stack
    try:
        if loaded := load_folder(root, path, stack, is_named=folder.is_named, identity=identity):
            return Reading(fingerprint=fingerprint(loaded, key))
        outcome = SyncOutcome.MISSING
        reason = f"the leader looked in {path}; the stack stays as it is"
    except Unavailable as error:  # such as a missing program
        return Reading(fingerprint=b"", reason=reason_of(error))
    except MeshswarmError as error:
        outcome, reason = SyncOutcome.REFUSED, reason_of(error)
    digest = hashlib.blake2b(reason.encode(), digest_size=16).digest()
    return Reading(fingerprint=digest, outcome=outcome, reason=reason)
