"""Draw the README's picture: run the demo, type a few commands, and save the screen as an SVG.

`python3 tools/run.py picture` starts the demo in a temporary directory and ends it afterwards.
"""

import fcntl
import io
import os
import pty
import re
import struct
import subprocess
import sys
import tempfile
import termios
from pathlib import Path

from rich.console import Console
from rich.text import Text

ROOT = Path(__file__).resolve().parent.parent
PICTURE = ROOT / "meshswarm" / "docs" / "demo.svg"
MESHSWARM = "meshswarm"
COLUMNS = 96

CALL = f"curl http://127.0.0.1:{os.environ.get('DEMO_PORT') or 8080}"
COMMANDS = ("meshswarm ps", CALL, "meshswarm dev kill leader", CALL, "meshswarm ps demo_web")
"""The commands: what runs where and answers, before and after the loss of a host."""


def main() -> int:
    """Run the demo and write `PICTURE`; return the exit code of what failed first, or 0."""
    console = Console(record=True, width=COLUMNS, file=io.StringIO())
    os.environ["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    with tempfile.TemporaryDirectory(prefix="meshswarm-picture-") as folder:
        os.environ["MESHSWARM_CONTEXT"] = f"{folder}/client.toml"
        demo = ("dev", "--detach", "--data-dir", folder, "--deploy", "config/demo/compose.yml")
        if (code := subprocess.run([MESHSWARM, *demo], cwd=ROOT, check=False).returncode) != 0:
            return code
        try:
            for command in COMMANDS:
                console.print(Text(f"$ {command}", style="bold"))
                console.print(Text.from_ansi(screen_of(command.split())))
        finally:
            subprocess.run([MESHSWARM, "dev", "stop", "--data-dir", folder], check=True)
    picture = console.export_svg(title="meshswarm")
    picture = re.sub(r"@font-face \{.*?\}", "", picture, flags=re.DOTALL)  # no fonts from the web
    PICTURE.write_text("\n".join(line.rstrip() for line in picture.splitlines()) + "\n")
    print(PICTURE.relative_to(ROOT))
    return 0


def screen_of(arguments: list[str]) -> str:
    """Return what this command writes to a terminal of `COLUMNS` columns."""
    ours, its = pty.openpty()
    fcntl.ioctl(its, termios.TIOCSWINSZ, struct.pack("HHHH", 50, COLUMNS, 0, 0))
    with subprocess.Popen(arguments, stdin=its, stdout=its, stderr=its):
        os.close(its)
        written = b""
        while True:
            try:
                written += os.read(ours, 65536)
            except OSError:  # the terminal is closed: the command has ended
                break
    os.close(ours)
    return written.decode().replace("\r\n", "\n").rstrip()


if __name__ == "__main__":
    sys.exit(main())
