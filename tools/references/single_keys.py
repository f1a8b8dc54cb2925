"""The meanings of the JSON keys of commands that print a single result."""

RESULT = {
    "version": "`version`: the release of this command",
    "token": "`cluster token create`, `client token`: the secret token",
    "command": "`cluster token create`, `client add`: the command for the other machine, a secret",
    "context": "`client add`: the secret line for `context add`, or with `--key` the `client.toml`",
    "link": "`client invite`, `client add --invite`: the secret link that registers a passkey",
    "public_key": "`client key`: the public half of the new key",
    "standby_by_default": "`cluster defaults`: whether new stacks get `standby: auto`",
    "unlock_key": "`cluster lock`: the key for which restarted managers wait",
    "id": "`client token`, `client certificate`: the id that `client logout` takes",
    "name": "`image push`, `image rm`, which print a list: the name of the image",
    "digest": "`image push`: the digest of the image",
    "effect": "`image rm`: what happened to the image",
    "file": "`volume backup`, `volume backups get`: the file that was written",
    "size_bytes": "`volume backup`, `volume backups get`: the size of that file",
}

FORWARD = {
    "address": "The local address",
    "local_port": "The local port",
    "task": "The task that gets the first connections",
    "port": "The port of the task",
}
