"""Build with `docker buildx`, for the attributes that the engine's API does not take."""

import asyncio
import os
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import suppress

from meshswarm.actions.builds.context import exposed_paths
from meshswarm.compose.convert.build_specs import Build
from meshswarm.errors import Invalid, MeshswarmError
from meshswarm.features.builds.agent.output import BuildStep

VERSION_S = 30.0
"""How long `docker buildx version` may take."""


def check(build: Build, *, is_on_node: bool) -> None:
    """Raise `Invalid` if the build needs buildx, and cannot be carried out with it."""
    if not build.needs_buildx:
        return
    needs = f"the build of {build.service} needs docker buildx for {', '.join(build.needs_buildx)}"
    other = f"or build it elsewhere and run `meshswarm image push {build.image}` there"
    if is_on_node:
        hint = f"deploy without --build-on, {other}"
        raise Invalid(f"{needs}, which nodes do not use", where=build.where, hint=hint)
    if build.withheld and (exposed := ", ".join(exposed_paths(build))):
        raise Invalid(
            f"{needs}, which would get the variables or secrets of the folder's default stack",
            where=build.where,
            hint=f"list {exposed} in {build.folder}/.dockerignore",
        )
    if not _is_installed():
        hint = f"install the package docker-buildx or docker-buildx-plugin, {other}"
        raise Invalid(f"{needs}, which is not installed", where=build.where, hint=hint)
    for secret in build.secrets:
        if secret.value is None and not os.access(secret.file or "", os.R_OK):
            raise Invalid(
                f"the secret {secret.id} has no content on this host",
                where=build.where,
                hint="a build needs a `file` that exists, or an `environment` variable that is set",
            )


def _is_installed() -> bool:
    try:
        command = ["docker", "buildx", "version"]
        subprocess.run(command, check=True, capture_output=True, timeout=VERSION_S)
    except OSError, subprocess.SubprocessError:
        return False
    return True


def command_of(build: Build) -> tuple[list[str], dict[str, str]]:
    """Return the command with its variables, which keep secrets out of the process list."""
    recipe = build.recipe
    file = os.path.join(build.folder, recipe.dockerfile)
    single = {
        "file": file if build.inline is None else "-",
        "target": recipe.target,
        "platform": recipe.platform,
        "network": recipe.network,
        "shm-size": recipe.shm_size,
        "no-cache": recipe.no_cache,
        "pull": recipe.pull,
    }
    words = ["docker", "buildx", "build", "--load", "--progress=plain"]
    words += [f"--{key}={value}" for key, value in single.items() if value]
    words += [f"--tag={name}" for name in recipe.names]
    words += [f"--build-arg={key}={value}" for key, value in recipe.args.items()]
    words += [f"--label={key}={value}" for key, value in recipe.labels.items()]
    words += [f"--cache-from={image}" for image in recipe.cache_from]
    words += [f"--add-host={host}" for host in recipe.extra_hosts]
    words += [f"--ulimit={key}={soft}:{hard}" for key, (soft, hard) in recipe.ulimits.items()]
    words += [f"--build-context={key}={value}" for key, value in build.contexts.items()]
    words += [word for options in build.buildx_options.values() for word in options]
    # Attestations have the time of the build, and would give an unchanged image a new id.
    variables = {"BUILDX_NO_DEFAULT_ATTESTATIONS": "1"}
    for number, secret in enumerate(build.secrets):
        source = f"src={secret.file}"
        if secret.value is not None:
            variables[f"BUILD_SECRET_{number}"] = secret.value
            source = f"env=BUILD_SECRET_{number}"
        words.append(f"--secret=id={secret.id},{source}")
    return [*words, "--", build.folder or recipe.remote], variables


async def run(build: Build, show: Callable[[str], None]) -> None:
    """Build the image into the client's engine.

    :raises MeshswarmError: with the end of the output, where buildx repeats the failing step.
    """
    command, variables = command_of(build)
    with tempfile.TemporaryFile() as inline:
        inline.write((build.inline or "").encode())
        inline.seek(0)
        process = await asyncio.create_subprocess_exec(
            *command,
            env=os.environ | variables,
            stdin=inline,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
        )
    assert process.stdout is not None, "it is a pipe"
    output = BuildStep()
    try:
        while data := await process.stdout.read(1 << 16):
            for line in output.lines(data):
                show(line)
        code = await process.wait()
    finally:
        with suppress(ProcessLookupError):
            process.terminate()
        await process.wait()
    if code:
        raise MeshswarmError(f"docker buildx ended with code {code}", details=list(output.tail))
