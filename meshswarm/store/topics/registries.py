"""Define the commands about the cluster's logins for registries."""

from attrs import frozen

from meshswarm.model.registry import RegistryLogin


@frozen(kw_only=True)
class PutRegistryLogin:
    """Store or replace the login for a registry. No service changes."""

    login: RegistryLogin


@frozen(kw_only=True)
class RemoveRegistryLogin:
    """Delete the login for a registry."""

    host: str


RegistryCommand = PutRegistryLogin | RemoveRegistryLogin
