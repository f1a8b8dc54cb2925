"""The meanings of the JSON keys of logins for registries."""

LOGIN = {
    "name": "Host of the registry",
    "username": "The user's name there",
    "updated_at": "When the login was last changed",
}
