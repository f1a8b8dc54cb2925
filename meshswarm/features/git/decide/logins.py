"""Decide which parts of a login a source keeps, and which fit its URL."""

from attrs import evolve

from meshswarm.errors import Invalid
from meshswarm.features.git.decide.addresses import Address
from meshswarm.model.addresses import is_loopback
from meshswarm.model.git import Login
from meshswarm.model.git_messages import LoginChange


def is_same_server(one: Address, other: Address) -> bool:
    """Return whether scheme, host and port are equal."""
    return evolve(one, name=other.name) == other


def changed_login(old: Login, before: Address, address: Address, change: LoginChange) -> Login:
    """Return the login for `address`, without new SSH keys. Raises `Invalid`.

    Only the deploy key follows a source to another server, since no server learns its private half.
    """
    _check(address, change)
    if not is_same_server(before, address):
        old = Login(private_key=old.private_key if address.scheme == "ssh" else b"")
    token = change.token or old.token
    if change.user and not token:
        hint = "add --token-file; for SSH, write the user into the URL"
        raise Invalid("--user needs a token", hint=hint)
    return evolve(old, user=change.user or old.user, token=token, ca=change.ca or old.ca)


def _check(address: Address, change: LoginChange) -> None:
    scheme, hint = address.scheme, "use the repository's https:// URL"
    if change.token and scheme == "http" and not is_loopback(address.host):
        raise Invalid("over plain HTTP, others on the network could read the token", hint=hint)
    if change.token and scheme not in ("http", "https"):
        raise Invalid(f"the protocol {scheme} takes no token", hint=hint)
    if change.ca and scheme != "https":
        raise Invalid("--ca-file is only for HTTPS", hint=hint)
    if change.host_key and scheme != "ssh":
        raise Invalid("--host-key is only for SSH", hint="use a URL such as git@HOST:PATH")
    if not (change.user + change.token).isprintable() or ":" in change.user:
        raise Invalid("the token and the user must each be one line, the user without a colon")
    if change.ca and b"-----BEGIN CERTIFICATE-----" not in change.ca:
        raise Invalid("the file of --ca-file has no certificate in PEM format")
