"""`meshswarm secret`: passwords and keys that only tasks may read."""

import typer

from meshswarm.cli.configs import config_and_secret

app = typer.Typer(
    no_args_is_help=True, help="Store passwords and keys for services, and never show them."
)
config_and_secret.add_to(app, "secret")
