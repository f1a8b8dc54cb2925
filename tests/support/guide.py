"""Somebody who follows the pages of the manual: saves their files, and runs their commands."""

import os
import pty
import re
import shlex
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml
from attrs import Factory, define, frozen

from meshswarm.cli.manual import read_pages

BLOCK = re.compile(r"(?:Save this as `(\S+)`:\n\n)?^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


@frozen
class Block:
    """An example on a page. It has a `file` if the page says "Save this as"."""

    file: str
    language: str
    text: str

    @property
    def has_commands(self) -> bool:
        return not self.file and not self.language


def sections(topic: str) -> dict[str, list[Block]]:
    """Return a page's blocks by heading, without the heading's number."""
    parts = re.split(r"^#{1,3} (?:\d+\. )?(.*)$", read_pages()[topic], flags=re.MULTILINE)[1:]
    blocks = ([Block(*found) for found in BLOCK.findall(text)] for text in parts[1::2])
    return dict(zip(parts[::2], blocks, strict=True))


def merged(old: Any, new: Any) -> Any:
    """Return the YAML value `old` with the keys of `new` added or replaced."""
    if not isinstance(old, dict) or not isinstance(new, dict):
        return new
    return old | {key: merged(old.get(key), value) for key, value in new.items()}


@define
class Reader:
    """Works in a folder, and answers the first question of each block of commands with yes."""

    folder: Path
    variables: Mapping[str, str]
    replaced: dict[str, str] = Factory(dict)
    """The reader's own words for the page's examples, such as its domain."""
    login: tuple[str, ...] = ()
    """The command that leads to a server's shell, if the reader works there."""

    def follow(self, topic: str, heading: str) -> str:
        """Carry out a section, and return all that its commands print.

        A YAML block that is no file of its own has keys for `compose.yaml`.
        """
        output = ""
        for block in sections(topic)[heading]:
            text = block.text
            for old, new in self.replaced.items():
                text = text.replace(old, new)
            assert "example." not in text, "an address is not replaced"
            if block.file:
                (self.folder / block.file).write_text(text)
            elif block.language == "yaml":
                file = self.folder / "compose.yaml"
                keys = merged(yaml.safe_load(file.read_text()), yaml.safe_load(text))
                file.write_text(yaml.safe_dump(keys))
            elif block.has_commands:
                output += self.shell(text)
        return output

    def shell(self, commands: str) -> str:
        """Run lines of shell on a terminal, which must all succeed. Return what they print."""
        command = ["bash", "-o", "pipefail", "-evc", f"{commands}\npwd"]
        keyboard, terminal = pty.openpty()
        with os.fdopen(keyboard, "wb", buffering=0) as keys, os.fdopen(terminal, "rb") as typed:
            keys.write(b"y\n")
            done = subprocess.run(
                [*self.login, shlex.join(command)] if self.login else command,
                cwd=self.folder,
                env=self.variables,
                stdin=typed,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            )
        sys.stderr.write(done.stdout)
        assert 0 == done.returncode, commands
        output, _, folder = done.stdout.rstrip().rpartition("\n")
        if not self.login:
            self.folder = Path(folder)
        return output
