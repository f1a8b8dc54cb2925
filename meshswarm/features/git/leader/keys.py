"""Derive the cluster's keys for git from its key for secrets, and open the logins of sources."""

import hashlib

from meshswarm.cluster.keys.secret_encryption import SecretEncryption
from meshswarm.formats import codec
from meshswarm.model.git import SEALED_LOGIN, GitSource, Login, SealedLogin

AGE, FINGERPRINTS, WEBHOOKS = b"git age", b"git fingerprints", b"git webhooks"
"""The purposes for `SecretEncryption.derived`."""


def opened_login(encryption: SecretEncryption, login: SealedLogin | None) -> Login:
    """Return the login, decrypted; an empty one for a public repository."""
    if login is None:
        return Login()
    opened = encryption.unsealed(SEALED_LOGIN, login.sealed, login.key_id)
    return codec.decode(opened, Login, lenient=True)


async def webhook_secret(encryption: SecretEncryption, source: GitSource) -> str:
    """Return the secret with which a git server signs the webhooks of this source."""
    key = await encryption.derived(WEBHOOKS)
    return hashlib.blake2b(source.id.encode(), key=key, digest_size=24).hexdigest()
