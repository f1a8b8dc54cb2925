"""Define the options about registries that several commands take."""

from typing import Annotated

import typer

from meshswarm.model.resolve import Resolve

ResolveImage = Annotated[
    Resolve,
    typer.Option(
        "--resolve-image",
        help="When to ask registries for the digests of tags: at every deploy, only for new "
        "services and changed names, or never.",
    ),
]

WithRegistryAuth = Annotated[
    bool,
    typer.Option(
        "--with-registry-auth",
        help="Store this host's `docker login` for the registries of the images in the cluster.",
    ),
]

Pull = Annotated[
    bool, typer.Option("--pull", help="Look for a newer image with the same tag, and run that.")
]
