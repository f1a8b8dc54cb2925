"""The meanings of the JSON keys of clients, their credentials, and join tokens."""

from meshswarm.model.access import AccessRole
from meshswarm.model.credential import CredentialKind
from meshswarm.model.node import NodeRole

CLIENT = {
    "age": "The time since then, in words",
    "public_key": "Its public key",
    "hides_others": "Whether it reads only its own stacks",
    "powers": "The powers over hosts that `--allow` has granted a client with `stacks`",
    "role": ", ".join(f"`{role.value}`" for role in AccessRole),
    "stacks": "The only stacks that it may read and change; empty for all",
}

CREDENTIAL = {
    "age": "The time since it was created, in words",
    "client": "The client that it logs in",
    "expires_at": "When it ends; `null` if it does not",
    "expires_in": "The time until then, in words",
    "kind": ", ".join(f"`{kind.value}`" for kind in CredentialKind),
}

TOKEN = {
    "age": "The time since it was created, in words",
    "created_at_ms": "When it was created, in milliseconds",
    "expires_at_ms": "When it ends, in milliseconds",
    "expires_in": "The time until then, in words",
    "role": ", ".join(f"`{role.value}`" for role in NodeRole),
    "uses_left": "How many more hosts may join with it; `null` without a limit",
}
