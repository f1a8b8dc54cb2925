"""Make the cluster's deploy key, and learn the keys of an SSH server."""

import hashlib
from base64 import b64decode, b64encode

lazy from cryptography.hazmat.primitives import serialization as forms
lazy from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from meshswarm.errors import Denied, Unavailable
from meshswarm.features.git.decide.addresses import Address
from meshswarm.features.git.program.bounded import Failed, explained, run
from meshswarm.features.git.program.failures import printable

SCAN_S = 10


def deploy_key(comment: str) -> tuple[bytes, str]:
    """Return a new private Ed25519 key in OpenSSH's format, and its line for `authorized_keys`."""
    key = Ed25519PrivateKey.generate()
    private = key.private_bytes(
        forms.Encoding.PEM, forms.PrivateFormat.OpenSSH, forms.NoEncryption()
    )
    public = key.public_key().public_bytes(forms.Encoding.OpenSSH, forms.PublicFormat.OpenSSH)
    return private, f"{public.decode()} {printable(comment)}".strip()


async def scan(address: Address) -> str:
    """Return the keys that the server presents, as the text of a `known_hosts` file."""
    work = f"read the SSH keys of {address.host}, port {address.port}"
    words = ["ssh-keyscan", f"-T{SCAN_S}", "-ted25519,ecdsa,rsa", f"-p{address.port}", address.host]
    try:
        with explained(work):
            lines = _lines((await run(words, {}, 2 * SCAN_S)).decode(errors="replace"))
    except Failed:  # ssh-keyscan seldom gives a reason, and old versions succeed without a key
        lines = []
    if not lines:
        raise Unavailable(
            f"cannot {work}: no SSH server answers",
            hint="check the URL, and that the managers can reach the server",
        )
    return "".join(f"{line}\n" for line in sorted(lines))


def fingerprints(known_hosts: str) -> list[str]:
    """Return the fingerprint of each key that `scan` has found, as `ssh-keygen -l` prints it."""
    digests = (hashlib.sha256(b64decode(line.split()[2])).digest() for line in _lines(known_hosts))
    return [f"SHA256:{b64encode(digest).decode().rstrip('=')}" for digest in digests]


def pinned(known_hosts: str, fingerprint: str) -> str:
    """Return only the line of the key with this fingerprint. Raises `Denied` if no key has it."""
    lines = dict(zip(fingerprints(known_hosts), _lines(known_hosts), strict=True))
    if line := lines.get(f"SHA256:{fingerprint.strip().removeprefix('SHA256:').rstrip('=')}"):
        return f"{line}\n"
    raise Denied(
        f"the server has no SSH key with the fingerprint {printable(fingerprint)}",
        details=[f"it presents {line}" for line in lines],
        hint="compare the fingerprints with those that the server's operator publishes",
    )


def _lines(known_hosts: str) -> list[str]:
    return [line for line in known_hosts.split("\n") if line.strip() and not line.startswith("#")]
