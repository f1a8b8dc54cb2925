"""Scripts, their input and passwords reach a shell, and never a command line."""

import os
from pathlib import Path

import pytest

from meshswarm.actions.hosts import known, shell
from meshswarm.actions.hosts.host import Host
from meshswarm.actions.hosts.shell import Done, Passwords, Shell, over_ssh
from meshswarm.errors import Denied, Invalid, MeshswarmError, Unavailable

SUDO = """#!/bin/sh
echo "$*" >> "$0.calls"
[ "$2" = -S ] && read -r typed && [ "$typed" = "it's right" ] || { echo Sorry >&2; exit 1; }
shift 4; exec "$@"
"""


@pytest.fixture
def calls(tmp_path, monkeypatch):
    """Make the user one whose sudo needs a password, and return the file with sudo's arguments."""
    for name, text in (("sudo", SUDO), ("id", "#!/bin/sh\necho 1000")):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(shell, "_PRELUDE", "set -eu\n")
    return tmp_path / "sudo.calls"


def test_a_password_is_asked_for_once_and_stands_in_no_command_line(calls):
    typed = iter(["wrong", "it's right"])
    passwords = Passwords(lambda _: next(typed))
    for each_shell in (Shell(), Shell()):
        each_shell.become_root(passwords)
        assert "a token\nand more" == each_shell.run("cat # a script", "read", b"a token\nand more")
    assert not any(word in calls.read_text() for word in ("right", "token", "a script"))


def test_three_wrong_passwords_end_the_attempt(calls):
    told = []
    with pytest.raises(Denied, match="Sorry"):
        Shell().become_root(Passwords(lambda _: "wrong", told.append))
    assert (3, 3) == (calls.read_text().count(" -S "), len(told))


def test_no_password_is_asked_for_if_sudo_insists_on_a_terminal(calls):
    refusal = "echo 'sudo: sorry, you must have a tty to run sudo' >&2; exit 1"
    calls.with_name("sudo").write_text(f"#!/bin/sh\n{refusal}\n")
    with pytest.raises(Denied, match="insists on a terminal"):
        Shell().become_root(Passwords(pytest.fail))


def test_a_script_ends_at_its_first_failure_and_only_its_errors_are_shown():
    with pytest.raises(MeshswarmError, match="cannot count") as raised:
        Shell().run("echo secret; echo why >&2; false; echo later >&2", "count")
    assert ("why",) == raised.value.details


@pytest.mark.parametrize("code", [142, 0])
def test_a_forced_command_that_names_another_user_is_shown(code, tmp_path, monkeypatch):
    said = 'Please login as the user "debian" rather than the user "root".'
    (tmp_path / "ssh").write_text(f"#!/bin/sh\necho '{said}'; echo; exit {code}\n")
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(MeshswarmError) as raised, over_ssh("root@a", None) as remote:
        Host(remote, Passwords(pytest.fail))
    error = raised.value
    assert ("cannot log in", (said,), "root@a") == (error.message, error.details, error.where)
    assert "sudo, as in USER@HOST" in error.hint


@pytest.mark.parametrize("greeting", ["Welcome\n", "no end of line", "hostname=other\n"])
def test_the_greeting_of_a_login_shell_is_no_part_of_the_output(greeting):
    class Noisy(Shell):
        def _start(self, command, feed):
            return super()._start(
                ["sh", "-c", 'printf %s "$0"; exec "$@"', greeting, *command], feed
            )

    assert "0\n" == Noisy().run("echo 0", "count")


def test_a_line_for_the_user_has_the_config_of_ssh_and_sudo_only_where_it_is_needed(monkeypatch):
    for uid, line in (("0", "a /bin/back"), ("1000", "-t a sudo /bin/back")):
        monkeypatch.setattr(shell, "run_program", lambda *_, uid=uid: Done(0, uid, ""))
        with over_ssh("a", Path("/my config")) as remote:
            remote.become_root(Passwords(str))
            assert f"ssh -F '/my config' {line}" == remote.line_for("/bin/back")


@pytest.mark.parametrize(
    "host", ["-v", "root@-v", "ssh://-v", "", "root@", "a b", "a;b", "$(a)", "root@a:2222"]
)
def test_a_host_that_ssh_could_misread_is_refused_before_ssh_runs(host, monkeypatch):
    monkeypatch.delattr(shell, "run_program")
    with pytest.raises(Invalid, match="not a valid host"), over_ssh(host, None):
        pass


def test_all_calls_of_ssh_share_one_connection_which_is_closed(monkeypatch):
    commands = []
    monkeypatch.setattr(shell, "run_program", lambda *a: commands.append(a[0]) or Done(0, "", ""))
    with over_ssh("ssh://root@a:2222", None) as remote:
        remote.run("true", "log in")
        assert remote.forward("10.0.0.1:4747") == remote.forward("10.0.0.1:4747")
    paths = [word for command in commands for word in command if "ControlPath" in word]
    assert (3, 1) == (len(paths), len(set(paths)))
    assert ["-O", "exit", "--", "ssh://root@a:2222"] == commands[-1][-4:]


def test_a_tunnel_avoids_a_host_that_is_down_also_the_next_time(tmp_path, monkeypatch):
    logins, down = [], {"root@a"}

    def ssh(command, _feed=b""):
        host = command[command.index("--") + 1]
        logins.extend([] if "-O" in command else [host])
        return Done(255, "", "No route to host") if host in down else Done(0, "", "")

    monkeypatch.setattr(shell, "run_program", ssh)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    known.save("c1", known.KnownHosts(hosts={"a": "root@a", "b": "root@b"}, needs_tunnel=True))
    for _ in range(2):
        with known.route_to("c1") as route:
            assert route("10.0.0.1:4747").startswith("127.0.0.1:")
    assert ["root@a", "root@b", "root@b"] == logins
    down.add("root@b")
    with pytest.raises(Unavailable, match="root@b: No route to host"), known.route_to("c1"):
        pass
