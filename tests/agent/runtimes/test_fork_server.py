"""The fork server's title is no reason to fail."""

import io

from meshswarm.agent.runtimes.process import fork_server


def test_an_emulator_that_hides_the_command_line_gets_no_title(monkeypatch):
    opened = []

    def as_under_qemu_user(name, *_, **__):
        opened.append(name)
        return io.StringIO("7 (python) R 1" + " 0" * 40)

    monkeypatch.setattr(fork_server, "open", as_under_qemu_user, raising=False)
    fork_server.show_as("meshswarm:fork-server")
    assert ["/proc/self/stat"] == opened
