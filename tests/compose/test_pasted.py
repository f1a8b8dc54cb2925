"""A pasted Compose file gets nothing from the host that reads it."""

import pytest

from meshswarm.compose.load import load_pasted
from meshswarm.errors import Invalid

WEB = "services:\n  web:\n    image: nginx\n"
NO_FILES = "a pasted file has no other files"


def refusal(text: str, name: str | None = "shop") -> str:
    with pytest.raises(Invalid) as refused:
        load_pasted(text.encode(), b"", name)
    return "\n".join(refused.value.details)


@pytest.mark.parametrize(
    ("more", "line"),
    [
        ("    env_file: FILE", 4),
        ("    env_file: [{path: FILE, required: false}]", 4),
        ("    label_file: FILE", 4),
        ("    extends: {file: FILE, service: web}", 4),
        ("    security_opt: ['seccomp=FILE']", 4),
        ("    volumes: ['./conf:/conf:ro']", 4),
        ("    volumes: ['./data:/data']", 4),
        ("    volumes: ['../..FILE:/conf:ro']", 4),
        ("    volumes: [{type: bind, source: conf, target: /conf}]", 4),
        ("    build: .", 4),
        ("    build: {context: FOLDER, dockerfile_inline: FROM scratch}", 4),
        ("include: [FILE]", 4),
        ("    configs: [c]\nconfigs:\n  c: {file: FILE}", 6),
        ("    secrets: [s]\nsecrets:\n  s: {file: FILE}", 6),
    ],
)
def test_other_files_are_refused_with_the_line(tmp_path, more, line):
    (file := tmp_path / "own").write_text("PRIVATE=1\n")
    said = refusal(WEB + more.replace("FILE", str(file)).replace("FOLDER", str(tmp_path)))
    assert said.startswith(f"compose.yml:{line}: ")
    assert NO_FILES in said
    assert "PRIVATE" not in said
    assert "(-)" not in said


def test_a_relative_path_that_nothing_reads_is_refused_too():
    volume = "volumes:\n  v: {driver: local, driver_opts: {o: bind, type: none, device: ./data}}"
    assert NO_FILES in refusal(f"{WEB}    volumes: ['v:/v']\n{volume}")


@pytest.mark.parametrize(
    ("more", "words"),
    [
        ("    user: $PRIVATE", "4: the variable PRIVATE is not set; give it a value"),
        ("    user: ${PRIVATE:?}", "needs the variable PRIVATE"),
        ("    volumes: ['~/x:/x']", "needs the variable HOME"),
        ("    secrets: [s]\nsecrets:\n  s: {environment: PRIVATE}", "PRIVATE is not set"),
    ],
)
def test_variables_of_the_host_are_refused(monkeypatch, more, words):
    monkeypatch.setenv("PRIVATE", "1")
    assert words in refusal(WEB + more)


def test_only_pasted_variables_reach_the_stack(monkeypatch):
    monkeypatch.setenv("PRIVATE", "of the host")
    more = "    environment: [PRIVATE, GIVEN, 'B=${PRIVATE:-none}', 'C=$GIVEN']"
    spec = load_pasted((WEB + more).encode(), b"GIVEN=pasted", "shop").spec
    assert {"GIVEN": "pasted", "B": "none", "C": "pasted"} == dict(
        spec.services[0].task.environment
    )


def test_the_stack_needs_a_name():
    assert "the stack has no name" in refusal(WEB, None)
    assert "blog" == load_pasted(f"name: blog\n{WEB}".encode(), b"", None).spec.name


def test_a_file_that_cannot_be_parsed_is_not_said_to_have_no_name():
    with pytest.raises(Invalid, match="has an error") as caught:
        load_pasted(b"name: shop\nservices: [", b"", None)
    assert ["compose.yml:2"] == [detail[:13] for detail in caught.value.details]
