"""Projects with files that the real `sops` has encrypted."""

import json
import select
import shlex
import socket
import subprocess
from pathlib import Path

import pytest

from meshswarm.actions.stacks import sops
from meshswarm.actions.stacks.project import find_project, look, read
from meshswarm.cli.main import main
from meshswarm.compose.load import Loaded, load_pasted
from meshswarm.compose.stack_name import name_of
from meshswarm.errors import Invalid, Unavailable
from meshswarm.formats.sops_files import identity_of, only_for, recipient_of
from tests.support.sops import encrypted, sops_on_path  # noqa: F401

pytestmark = pytest.mark.usefixtures("sops_on_path")

KEY, OURS = identity_of(bytes(range(32))), recipient_of(bytes(range(32)))
OTHER_KEY, THEIRS = identity_of(b"\xff" * 32), recipient_of(b"\xff" * 32)
PLAIN = {
    "binary": b"\xff\0hunter2\r\n",
    "yaml": b"# first\na: hunter2\nb:\n    sops: 1\nc_unencrypted: sops\n# last\n---\nd: true\n",
    "json": '{\n\t"z": "hunter2",\n\t"ä_unencrypted": 1.5\n}\n'.encode(),
    "dotenv": b"# first\nPW=hunter2\nEMPTY=\n",
    "ini": b"[db]\npw = hunter2\n",
}
WEB = "services:\n  web:\n    image: web\n"
BY_FILE = WEB + "    secrets: [pw]\nsecrets:\n  pw:\n    file: pw\n"
BY_VARIABLE = BY_FILE.replace("file: pw", "environment: PW")
each_format = pytest.mark.parametrize("format", PLAIN)
each_user = pytest.mark.parametrize("identity", [KEY, None], ids=["cluster", "user"])


@pytest.fixture(autouse=True)
def _in_project(tmp_path, monkeypatch):
    (tmp_path / "shop/sub").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "shop")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("SOPS_AGE_KEY", KEY)


def write(text: str, files: dict[str, bytes]) -> None:
    for name, data in {"compose.yml": text.encode(), **files}.items():
        Path(name).write_bytes(data)


def loaded(text: str, files: dict[str, bytes], identity: str | None = KEY) -> Loaded:
    write(text, files)
    return sops.load_opened(find_project(), read, look, identity)


def refusal(text: str, files: dict[str, bytes], identity: str | None = KEY) -> str:
    with pytest.raises(Invalid) as caught:
        loaded(text, files, identity)
    assert "hunter2" not in str(caught.value)
    return str(caught.value)


def contents(stack: Loaded) -> list[bytes]:
    return [content.data for content in stack.files]


def dotenv(text: bytes = b"PW=hunter2\n", *options: str) -> bytes:
    return encrypted(text, OURS, "dotenv", *options)


@each_format
@each_user
def test_an_encrypted_secret_loads_like_the_plain_one(format, identity):
    opened = loaded(BY_FILE, {"pw": encrypted(PLAIN[format], f"{THEIRS},{OURS}", format)}, identity)
    assert contents(opened) == [PLAIN[format]]
    assert opened == loaded(BY_FILE, {"pw": PLAIN[format]})


@each_format
def test_the_cluster_keeps_the_settings_of_a_partly_encrypted_file(format):
    options = ("--mac-only-encrypted", "--encrypted-regex=^(data|a|z|[pP][wW])$")
    data = encrypted(PLAIN[format], OURS, format, *options).replace(b"\n", b"\r\n")
    assert contents(loaded(BY_FILE, {"pw": data})) == [PLAIN[format]]


def test_the_cluster_opens_an_ini_file_with_escaped_line_ends():
    """Only sops 3.13.0 and 3.13.1 write the key in several lines between triple quotes."""
    parts = encrypted(PLAIN["ini"], f"{THEIRS},{OURS}", "ini").split(b'"""')
    parts[1::2] = [part.replace(b"\n", b"\\n") for part in parts[1::2]]
    assert contents(loaded(BY_FILE, {"pw": b"".join(parts)})) == [PLAIN["ini"]]


def test_a_partly_encrypted_file_from_windows_keeps_the_line_ends_of_its_values():
    data = dotenv(b"TAG=7\r\nPW=hunter2\r\n", "--encrypted-regex=PW")
    assert contents(loaded(BY_VARIABLE, {".env": data})) == [b"hunter2"]


@pytest.mark.parametrize(
    ("mark", "plain"), [(b"\xef\xbb\xbf", b"a: hunter2\n"), (b"", b"{}\n---\na: hunter2\n")]
)
@each_user
def test_the_start_of_a_yaml_file_may_be_a_bom_or_an_empty_document(mark, plain, identity):
    data = mark + encrypted(plain, OURS, "yaml")
    assert contents(loaded(BY_FILE, {"pw": data}, identity)) == [plain]


def test_the_settings_of_sops_do_not_change_a_secret():
    settings = b"stores: {yaml: {indent: 2}}\ncreation_rules: [{path_regex: pw$}]"
    files = {"pw": encrypted(PLAIN["yaml"], OURS, "yaml"), ".sops.yaml": settings}
    assert contents(loaded(BY_FILE, files, None)) == [PLAIN["yaml"]]


def test_several_key_groups_are_named_as_the_reason():
    groups = [{"age": [OURS]}, {"age": [THEIRS]}]
    Path(".sops.yaml").write_text(json.dumps({"creation_rules": [{"key_groups": groups}]}))
    data = subprocess.check_output(["sops", "--encrypt", "/dev/stdin"], input=b"hunter2")
    assert "pw has several key groups" in refusal(BY_FILE, {"pw": data})


@each_format
def test_the_cluster_uses_no_key_of_the_host_and_says_how_to_add_its_own(format):
    said = refusal(BY_FILE, {"pw": encrypted(PLAIN[format], OURS, format)}, OTHER_KEY)
    assert f"pw is not encrypted for the cluster's key {THEIRS}" in said
    subprocess.run(shlex.split(said.rpartition(": ")[2]), check=True)
    assert contents(loaded(BY_FILE, {".sops.yaml": b"]["}, OTHER_KEY)) == [PLAIN[format]]


def test_a_false_recipient_does_not_bring_the_key_of_the_host_into_use():
    data = encrypted(b"hunter2", OURS).replace(OURS.encode(), THEIRS.encode())
    assert "pw is damaged" in refusal(BY_FILE, {"pw": data}, OTHER_KEY)


def test_a_user_without_the_key_learns_which_file_needs_it():
    said = refusal(BY_FILE, {"pw": encrypted(b"hunter2", THEIRS)}, None)
    assert "none of your keys opens the SOPS file pw" in said


@each_format
@each_user
def test_a_damaged_file_is_never_taken_for_the_password(format, identity):
    data = encrypted(PLAIN[format], OURS, format)
    cases = (data[:100], data.replace(b",data:", b",data:AAAA"), data.decode().encode("utf-16"))
    (said,) = {refusal(BY_FILE, {"pw": case}, identity) for case in cases}
    assert "pw is damaged" in said


def with_other_keys(data: bytes, format: str, vault: str) -> bytes:
    usual = {"created_at": "2026-01-01T00:00:00Z", "enc": "x"}
    keys = {
        "hc_vault": [{"vault_address": vault, "engine_path": "e", "key_name": "k", **usual}],
        "pgp": [{"fp": "A" * 40, **usual}],
    }
    if format in ("binary", "json"):
        return data.replace(b'"sops": {', f'"sops": {json.dumps(keys)[:-1]},'.encode())
    if format == "yaml":
        block = "".join(f"    {kind}: {json.dumps(key)}\n" for kind, key in keys.items())
        return data.replace(b"\nsops:\n", f"\nsops:\n{block}".encode())
    start = "sops_" if format == "dotenv" else ""
    for kind, (values,) in keys.items():
        data += "".join(f"{start}{kind}__list_0__map_{k}={v}\n" for k, v in values.items()).encode()
    return data


@each_format
def test_the_cluster_asks_no_server_that_a_file_names(format):
    with socket.create_server(("127.0.0.1", 0)) as server:
        vault = f"http://127.0.0.1:{server.getsockname()[1]}"
        alone = encrypted(PLAIN[format], OURS, format)
        data = with_other_keys(alone, format, vault)
        assert vault.encode() in data
        assert only_for(OURS, data, format) == only_for(OURS, alone, format)
        assert contents(loaded(BY_FILE, {"pw": data})) == [PLAIN[format]]
        # sops turns to the other keys when the age key fails.
        assert "pw is damaged" in refusal(BY_FILE, {"pw": data.replace(b"YWdl", b"AAAA")})
        assert select.select([server], [], [], 0)[0] == []


@pytest.mark.parametrize(
    ("format", "start"),
    [
        ("json", b'{"SOPS": {},'),
        ("json", b'{"\\u017fops": {},'),
        ("json", b'{"a":' * 100_000),
        ("yaml", b'"s\\x6fps": {}\n'),
        ("yaml", b"!!binary c29wcw==: {}\n"),
        ("yaml", b"<<: {sops: {}}\n"),
        ("yaml", b"x: &x [1]\ny: [*x, *x]\n"),
        ("yaml", b"x: " + b"[" * 200 + b"]" * 200 + b"\n"),
        ("yaml", b"sops: 1\n"),
        ("ini", b"  [sops]\n"),
    ],
    ids=lambda value: str(value[:12]),
)
def test_hidden_metadata_and_costly_forms_do_not_reach_sops(format, start, monkeypatch):
    data = start + encrypted(PLAIN[format], OURS, format).removeprefix(b"{")
    monkeypatch.setenv("PATH", "")
    assert "pw is damaged" in refusal(BY_FILE, {"pw": data})


def test_size_number_and_time_have_limits(monkeypatch):
    data = encrypted(b"hunter2", OURS)
    assert "more than 2 MiB" in refusal(BY_FILE, {"pw": data + b" " * sops.MAX_FILE_BYTES})
    monkeypatch.setattr(sops, "MAX_FILES", 1)
    two = BY_FILE + "  more: {file: more}\n"
    assert contents(loaded(two, {"pw": data, "more": data})) == [b"hunter2"] * 2
    assert "more than 1 SOPS files" in refusal(two, {"more": dotenv()})
    monkeypatch.setattr(sops, "MAX_CLUSTER_S", 0)
    with pytest.raises(Unavailable, match="within 0 s"):
        loaded(BY_FILE, {})


@pytest.mark.parametrize("format", ["dotenv", "binary"])
def test_an_encrypted_variable_feeds_a_secret(format):
    plain = b"A='hunter2$x'\nexport PW=\"${A}\\n\"\n"
    opened = loaded(BY_VARIABLE, {".env": encrypted(plain, OURS, format)})
    assert contents(opened) == [b"hunter2$x\n"]
    assert opened == loaded(BY_VARIABLE, {".env": plain})


def test_unencrypted_variables_and_those_of_the_process_need_no_sops(monkeypatch):
    files = {".env": dotenv(b"PW=hunter2\nTAG=7\n", "--encrypted-regex=PW")}
    monkeypatch.setenv("PATH", "")
    monkeypatch.setenv("PW", "own")
    stack = loaded(BY_VARIABLE.replace("image: web", "image: web:$TAG"), files)
    assert (stack.spec.services[0].task.image, contents(stack)) == ("web:7", [b"own"])


@pytest.mark.parametrize(
    "use",
    [
        "    environment: {A: 'x${PW:-y}'}",
        "    environment: [A=$PW]",
        "    environment: [PW]",
        "    command: echo $PW",
        "    ports: [$PW]",
        "    labels: [a=$PW]",
        "    env_file: .env",
        "    env_file: [{path: .env, format: raw}]",
        "    env_file: derived",
        "    label_file: .env",
        "    build: {context: ., args: [PW]}",
        "    build: {context: ., args: [A=$PW]}",
        "    build: {context: ., secrets: [s]}\nsecrets: {s: {environment: PW}}",
        "    post_start: [{command: x, environment: [PW]}]",
        "    pre_start: [{command: x, environment: [PW]}]",
        "    extends: base\n    environment: [A=$PW]\n  base: {image: b, environment: {B: c}}",
        "configs: {c: {environment: PW}}",
        "configs: {c: {content: $PW}}",
        "name: $PW",
    ],
)
def test_any_other_use_of_an_encrypted_variable_is_refused_at_its_place(use):
    said = refusal(WEB + use, {".env": dotenv(), "derived": b"\n\n\nURL=db:$PW"})
    assert any(place in said for place in ("compose.yml:4: ", "compose.yml:5: ", "derived:4: "))
    assert "would be readable here; give the service a secret" in said


@pytest.mark.parametrize("use", ["[PW]", "{PW: }", "[A=$PW]"])
def test_an_included_project_keeps_its_encrypted_variables_out_of_specs(use):
    files = {"sub/.env": dotenv(), "sub/c.yml": f"{WEB}    environment: {use}".encode()}
    assert "PW is encrypted in `sub/.env`" in refusal("include: [sub/c.yml]", files)


@pytest.mark.parametrize("value", [b"a$hunter2", b"${hunter2", b"'a'hunter2", b"${X:?hunter2}"])
def test_an_error_in_an_opened_file_quotes_nothing(value):
    assert "at: .env:2" in refusal(BY_VARIABLE, {".env": dotenv(b"A=1\nPW=" + value)})


def test_ciphertext_is_refused_where_nothing_opens_it():
    of_build = BY_FILE.replace("secrets: [pw]", "build: {context: ., secrets: [pw]}")
    assert "not opened for a build" in refusal(of_build, {"pw": dotenv()})
    assert "encrypted twice" in refusal(BY_FILE, {"pw": encrypted(dotenv(), OURS)})
    assert "decrypt it" in refusal(encrypted(WEB.encode(), OURS, "yaml").decode(), {})
    assert "of the type yaml" in refusal(WEB, {".env": encrypted(b"PW: hunter2", OURS, "yaml")})
    assert "must not be encrypted" in refusal(WEB, {".env": dotenv(b"COMPOSE_PROFILES=hunter2")})
    for data in (dotenv(), encrypted(b"PW=hunter2", OURS)):
        with pytest.raises(Invalid, match=r"secrets\.pw\.environment"):
            load_pasted(BY_VARIABLE.encode(), data, "shop")


@pytest.mark.parametrize(
    ("text", "warnings"),
    [
        (BY_FILE + "    x-meshswarm: {decrypt: false}", 0),
        (BY_FILE.replace("secrets", "configs"), 1),
        (WEB + "    volumes: [./pw:/pw:ro]", 1),
        (WEB + "    volumes: [./sub:/sub:ro]", 1),
    ],
)
def test_a_container_can_get_a_file_to_open_by_itself(text, warnings, monkeypatch):
    data = dotenv()
    monkeypatch.setenv("PATH", "")
    stack = loaded(text, {"pw": data, "sub/pw": data})
    assert ["pw` stays encrypted" in warning for warning in stack.warnings] == [True] * warnings
    assert "sub" in text or contents(stack) == [data]


@pytest.mark.parametrize("format", ["dotenv", "binary"])
def test_only_a_deploy_needs_the_program(format, monkeypatch, capsys):

    data = encrypted(b"PW=hunter2\n", OURS, format)
    monkeypatch.setenv("PATH", "")
    with pytest.raises(Unavailable, match=r"(?s)\.env is encrypted.*not installed.*Debian 12"):
        loaded(BY_VARIABLE + "  more: {file: pw}\n", {".env": data, "pw": data})
    assert name_of(find_project(), read) == "shop"
    assert main(["compose", "config"]) == 0
    assert "environment: PW" in capsys.readouterr().out


@pytest.mark.parametrize("format", ["dotenv", "binary"])
def test_encrypted_variables_of_the_working_folder_win(format, monkeypatch):
    write(BY_VARIABLE, {".env": b"PW=old", "sub/.env": encrypted(b"PW=hunter2\n", OURS, format)})
    monkeypatch.chdir("sub")
    assert contents(sops.load_opened(find_project(), read, look, None)) == [b"hunter2"]
