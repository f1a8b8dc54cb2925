"""What all endpoints of Docker's API share: versions, filters, bodies and the search for ids."""

import pytest

from meshswarm.api.docker.bodies import COUNT, LABELS, MAX_ITEMS, Kept, conformed, time_text
from meshswarm.api.docker.endpoint import find, parse_filters
from meshswarm.errors import Invalid, NotFound
from tests.support.http_api import on_socket, serving
from tests.support.managers import managers

SHAPE = {
    "Name": str,
    "Labels": LABELS,
    "Mode": {"Replicas": Kept(COUNT), "Order": ("first", "last")},
    "Args": [str],
    "Ratio": float,
}


async def test_paths_work_with_each_supported_version_and_without_one(tmp_path):
    async with (
        managers(tmp_path, count=1) as cluster,
        serving(cluster.members[0]) as backend,
        on_socket(backend) as http,
    ):
        for prefix in ("", "/v1.24", "/v1.47"):
            answer = await http.head(f"{prefix}/_ping")
            assert (200, "1.47") == (answer.status_code, answer.headers["api-version"])
        for prefix, words in (("/v1.23", "is too old"), ("/v1.100", "is too new")):
            answer = await http.get(f"{prefix}/version")
            assert 400 == answer.status_code
            assert words in answer.json()["message"]


@pytest.mark.parametrize(
    "text",
    [
        '{"name": ["we", "db"], "label": ["a", "b=1"]}',
        '{"name": {"we": true, "db": true}, "label": {"a": true, "b=1": true}}',
    ],
)
def test_one_name_and_all_labels_must_match(text):
    filters = parse_filters(text, ("name", "label", "id"))
    assert [True, True, False] == [filters.begins("name", name) for name in ("web", "db", "x")]
    labels = ({"a": "", "b": "1"}, {"a": "", "b": "2"}, {"b": "1"})
    assert [True, False, False] == [filters.labelled(each) for each in labels]
    assert filters.equals("id", "anything")


@pytest.mark.parametrize("text", ["[", "[1]", '{"name": "a"}', '{"name": [1]}', '{"x": ["a"]}'])
def test_a_bad_filter_is_refused(text):
    with pytest.raises(Invalid, match="invalid filter"):
        parse_filters(text, ("name",))


def test_a_body_is_read_as_go_reads_it():
    body = {"name": "a", "Labels": {}, "MODE": {"replicas": 0, "New": 1}, "Args": None, "Ratio": 1}
    expected = {"Name": "a", "Mode": {"Replicas": 0}, "Ratio": 1}
    assert (expected, ["Mode.New"]) == conformed(body, SHAPE)


@pytest.mark.parametrize(
    ("body", "words"),
    [
        ([], "the body must be an object"),
        ({"Args": "a"}, "Args must be a list"),
        ({"Args": ["a", 1]}, r"Args\[1\] must be a string"),
        ({"Mode": {"Replicas": True}}, "Mode.Replicas must be an integer"),
        ({"Mode": {"Replicas": -1}}, "Mode.Replicas must be from 0"),
        ({"Mode": {"Order": "x"}}, "Mode.Order must be one of first, last"),
        ({"Ratio": float("nan")}, "Ratio must be a number"),
        ({"Args": ["a"] * MAX_ITEMS}, "values at most"),
    ],
)
def test_a_wrong_value_is_named_by_its_path(body, words):
    with pytest.raises(Invalid, match=words):
        conformed(body, SHAPE)


def test_an_id_comes_before_a_name_and_a_name_before_a_prefix():
    rows, ids = {"abc": 1, "abd": 2, "x": 3}, {"abc": "x", "ab": "x"}
    assert [1, 3, 2] == [find("service", text, rows, ids) for text in ("abc", "ab", "abd")]
    with pytest.raises(Invalid, match="service a is ambiguous"):
        find("service", "a", rows, ids)
    with pytest.raises(NotFound, match="service z not found"):
        find("service", "z", rows, ids)


def test_times_have_nine_decimals():
    assert "1970-01-02T00:00:01.007000000Z" == time_text(86_401_007)
