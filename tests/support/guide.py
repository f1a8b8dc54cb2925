"""Somebody who follows the pages of the manual: saves their files, and runs their commands.

In the guide, a `text` block right after a block of commands shows their output, and the reader
checks it. With `REWRITE=1`, the whole real output replaces each such block that is empty or wrong.
Then abridge it to lines that are certain to come, with a line `...` for each gap.
"""

import os
import pty
import re
import select
import shlex
import subprocess
import sys
import termios
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml
from attrs import Factory, define, frozen

import meshswarm
from meshswarm.cli.manual import PARTS, read_pages
from tests.support.dev import PATIENCE_S
from tests.support.shown_output import WIDTH, fitted, missing, screen

DOCS = Path(meshswarm.__file__).with_name("docs")

BLOCK = re.compile(
    r"(?:Save this as `(\S+)`:\n\n)?^```(\w*)\n(.*?)^```$(?:\n\n```text\n(.*?)^```$)?",
    re.MULTILINE | re.DOTALL,
)

LOOKS = re.compile(r"(meshswarm (status|ps|why|events|(node|volume|entry) ls)\b.*\n)+")
"""Commands that change nothing. The reader repeats them until the cluster has settled."""

ROWS = 50
"""The height of the reader's terminal."""


@frozen
class Block:
    """An example on a page. It has a `file` if the page says "Save this as"."""

    file: str
    language: str
    text: str
    output: str
    """The output that the page shows for the commands. It is empty if they are silent."""

    @property
    def has_commands(self) -> bool:
        return not self.file and not self.language


def _parts(topic: str) -> list[str]:
    """Return the line of each heading of a page, each followed by the text below it."""
    return re.split(r"^(#{1,3} .*)$", read_pages()[topic], flags=re.MULTILINE)[1:]


def sections(topic: str) -> dict[str, list[Block]]:
    """Return a page's blocks by heading, without the heading's number."""
    parts = _parts(topic)
    headings = (re.sub(r"^#+ (\d+\. )?", "", line) for line in parts[::2])
    blocks = ([Block(*found) for found in BLOCK.findall(text)] for text in parts[1::2])
    return dict(zip(headings, blocks, strict=True))


def save_output(topic: str, heading: str, number: int, printed: str) -> None:
    """Write the output below the section's block with this number."""
    parts, index = _parts(topic), 2 * list(sections(topic)).index(heading) + 1
    text = parts[index]
    block = list(BLOCK.finditer(text))[number]
    shown = f"\n\n```text\n{fitted(printed)}```" if printed else ""
    parts[index] = f"{text[: block.end(3)]}```{shown}{text[block.end() :]}"
    (DOCS / f"{topic}.md").write_text("".join(parts))


def merged(old: Any, new: Any) -> Any:
    """Return the YAML value `old` with the keys of `new` added or replaced."""
    if not isinstance(old, dict) or not isinstance(new, dict):
        return new
    return old | {key: merged(old.get(key), value) for key, value in new.items()}


@define
class Reader:
    """Works at a terminal in a folder, and answers each question with yes."""

    folder: Path
    variables: Mapping[str, str]
    replaced: dict[str, str] = Factory(dict)
    """The reader's own words for the page's examples, such as its domain. Words of the same length
    keep the columns of tables in line."""
    login: tuple[str, ...] = ()
    """The command that leads to a server's shell, if the reader works there."""
    checks_output: bool = True
    """Whether the cluster is like that of the guide, so that its output must be too."""

    def follow(self, topic: str, heading: str) -> str:
        """Carry out a section, and return all that its commands print.

        A YAML block that is no file of its own has keys for `compose.yaml`.
        """
        output = ""
        for number, block in enumerate(sections(topic)[heading]):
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
            elif block.has_commands and self.checks_output and topic in PARTS["Guide"]:
                output += (printed := self._settled(text, block.output))
                check(topic, heading, number, self._as_on_page(printed))
            elif block.has_commands:
                output += self.shell(text)
        return output

    def _settled(self, commands: str, shown: str) -> str:
        """Run the commands. If they only look, repeat them until they print what is shown."""
        deadline = time.monotonic() + (PATIENCE_S if LOOKS.fullmatch(commands) else 0)
        printed = self.shell(commands)
        while missing(shown, self._as_on_page(printed)) and time.monotonic() < deadline:
            time.sleep(1)
            printed = self.shell(commands)
        return printed

    def _as_on_page(self, printed: str) -> str:
        for example, own in self.replaced.items():
            printed = printed.replace(own, example)
        return printed

    def shell(self, commands: str) -> str:
        """Run lines of shell on a terminal, which must all succeed. Return what they print."""
        command = ["bash", "-o", "pipefail", "-ec", f"{commands}\necho; pwd"]
        keyboard, terminal = pty.openpty()
        try:
            termios.tcsetwinsize(terminal, (ROWS, WIDTH))
            with subprocess.Popen(
                [*self.login, shlex.join(command)] if self.login else command,
                cwd=self.folder,
                env=self.variables,
                stdin=terminal,
                stdout=terminal,
                stderr=terminal,
            ) as process:
                printed = _attend(process, keyboard)
        finally:
            os.close(keyboard)
            os.close(terminal)
        sys.stderr.write(f"$ {commands.strip()}\n{printed}")
        assert 0 == process.returncode, commands
        output, _, folder = printed.rstrip().rpartition("\n")
        if not self.login:
            self.folder = Path(folder)
        return output


def _attend(process: subprocess.Popen[bytes], keyboard: int) -> str:
    """Answer the questions of the process until it ends, and return the terminal's text."""
    written = b""
    try:
        while True:
            has_ended = process.poll() is not None
            if select.select([keyboard], [], [], 0.05)[0]:
                written += os.read(keyboard, 1 << 16)
                if written.endswith(b"[y/N] "):
                    os.write(keyboard, b"y\n")
            elif has_ended:
                return screen(written.decode(errors="replace"))
    except BaseException:  # such as the test's timeout
        process.kill()
        sys.stderr.write(written.decode(errors="replace"))
        raise


def check(topic: str, heading: str, number: int, printed: str) -> None:
    """Fail unless the page shows this output for the section's block with this number."""
    shown = sections(topic)[heading][number].output
    wrong = missing(shown, printed) if shown else printed.splitlines()
    if wrong and os.environ.get("REWRITE"):
        save_output(topic, heading, number, printed)
    else:
        assert [] == wrong, f"{topic}.md, {heading}: the output differs; REWRITE=1 saves it"
