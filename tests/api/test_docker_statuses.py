"""Odd requests get the status that Docker has for them.

The statuses are those of a swarm with engine 20.10. Where the source of release 29 has another one,
that one counts.
"""

import base64
import json
from itertools import count

import pytest

from meshswarm.api.docker.specs import container_reading
from meshswarm.formats import placeholders
from meshswarm.model.service import Comparison, Constraint
from tests.api.test_docker_objects import api

NUMBERS = count()


def spec(container=(), task=(), **fields):
    template = {"ContainerSpec": {"Image": "web", **dict(container)}, **dict(task)}
    idle = {"Replicated": {"Replicas": 0}}
    return {"Name": f"s{next(NUMBERS)}", "Mode": idle, "TaskTemplate": template, **fields}


def mounting(**mount):
    return spec({"Mounts": [{"Target": "/data", **mount}]})


def publishing(**port):
    return spec(EndpointSpec={"Ports": [port]})


def placed(constraint):
    return spec(task={"Placement": {"Constraints": [constraint]}})


def file(name, size=1):
    return {"Name": name, "Data": base64.encodebytes(b"x" * size).decode()}


def filtered(path, **filters):
    return f"{path}?filters={json.dumps({k.replace('_', '-'): [v] for k, v in filters.items()})}"


WEB = spec(Name="web")

READS = [
    ("/services?status=zz", 400, "invalid value for status"),
    ("/services/web?insertDefaults=zz", 400, "invalid value for insertDefaults"),
    ("/networks/ingress?verbose=zz", 400, "invalid value for verbose"),
    ("/secrets?filters={", 400, "invalid filter"),
    (filtered("/services", mode="zz"), 200, "[]"),
    (filtered("/configs", names="a"), 400, "invalid filter"),
    (filtered("/secrets", names="a"), 200, "[]"),
    (filtered("/tasks", desired_state="zz"), 500, "use new, pending"),
    (filtered("/tasks", desired_state=""), 200, "[]"),
    (filtered("/nodes", role="zz"), 500, "use manager, worker"),
    (filtered("/nodes", role="Worker"), 200, "[]"),
    (filtered("/nodes", membership="zz"), 500, "use accepted, pending"),
    (filtered("/networks", type="zz"), 500, "use custom, builtin"),
    ("/services/web/logs?stdout=1&tail=zz", 500, "tail value"),
    ("/services/web/logs?stdout=1&tail=-1", 500, "tail value"),
    ("/services/web/logs?stdout=1&since=zz", 400, "not a Unix time"),
]

SERVICES = [
    (spec({"Env": ["A={{.Bogus}}"]}), 400, "no placeholder `.Bogus`"),
    (spec({"Hostname": "{{"}), 400, "unclosed action"),
    (mounting(Type="volume", Target="/{{.Bogus}}"), 400, "no placeholder"),
    (spec({"Image": "a..b"}), 400, "not a valid repository"),
    (spec({"Image": "a@sha256:12"}), 400, "not a valid repository"),
    (spec({"Image": "a" * 64}), 400, "not a valid repository"),
    (spec({"Healthcheck": {"Test": ["NONE"], "Interval": 5}}), 400, "less than 1ms"),
    (spec(Mode={"GlobalJob": {}}, UpdateConfig={}), 400, "jobs may not have an update config"),
    (spec(task={"Networks": [{"Target": "ingress"}]}), 400, "cannot be explicitly attached"),
    (spec(task={"Networks": [{}]}), 400, "needs a Target"),
    (spec(task={"Networks": [{"Target": "nope"}]}), 500, "network nope not found"),
    (spec(task={"Networks": [{"Target": "own"}]}), 403, "cannot be used with services"),
    (placed("zz"), 500, "is not a constraint"),
    (spec(Labels={"a": "x" * (5 << 20)}), 500, "bytes at most"),
    (publishing(TargetPort=1, PublishedPort=88, PublishMode="host"), 201, ""),
    (publishing(TargetPort=1, PublishedPort=88, PublishMode="host"), 201, ""),
    (publishing(TargetPort=1, PublishedPort=88), 400, "as a host-published port"),
    (placed("disk==ssd") | {"Name": "unplaced"}, 201, "no node will fit"),
    (placed("node.ip==zz"), 201, "no node will fit"),
    (spec({"Env": ["=1"]}), 201, "tasks will fail"),
    (spec({"Hosts": ["zz db"]}), 201, "tasks will fail"),
    (spec({"OomScoreAdj": 5_000}), 201, "tasks will fail"),
    (mounting(Type="volume", Source="/etc"), 201, "tasks will fail"),
    (
        mounting(Source="a", BindOptions={"CreateMountpoint": True}) | {"Name": "b"},
        201,
        "will fail",
    ),
    (mounting(Type="tmpfs", Source="a"), 201, "no effect"),
    (mounting(Type="tmpfs", TmpfsOptions={"SizeBytes": -1}), 201, "no effect"),
    (mounting(Type="volume", BindOptions={"Propagation": "shared"}), 201, "no effect"),
    (spec({"Hosts": ["db"]}), 201, "no effect"),
    (spec({"StopGracePeriod": -1}), 201, "no effect"),
    (spec({"Healthcheck": {"Test": ["true"]}}), 201, "no effect"),
    (spec(RollbackConfig={"Delay": -1}), 201, "counts as 0"),
    (publishing(TargetPort=70_000), 201, "no effect"),
    (publishing(PublishedPort=7_000), 201, "no effect"),
    (publishing(TargetPort=1, Protocol="zz"), 201, "tcp is used"),
    (publishing(TargetPort=1, PublishMode="zz"), 201, "ingress is used"),
]

OVERLAY = {"Name": "n", "Driver": "overlay"}
OUTSIDE = {"Config": [{"Subnet": "10.8.0.0/24", "Gateway": "10.9.0.1"}]}

CHANGES = [
    ("/services/web/update?version=V&rollback=zz", WEB, 500, "unrecognized rollback option"),
    ("/services/web/update?version=V&registryAuthFrom=zz", WEB, 400, "registryAuthFrom"),
    ("/services/web/update?version=V", WEB | {"Name": ""}, 501, "renaming"),
    ("/services/nope/update?version=1", {}, 400, "ContainerSpec is missing"),
    ("/nodes/nope/update?version=1", {}, 400, "invalid Role"),
    ("/swarm/update?version=9&rotateWorkerToken=zz", {}, 400, "rotateWorkerToken"),
    ("/configs/create", file("motd", 100), 201, ""),
    ("/configs/create", file("Motd"), 409, 'AlreadyExists desc = config Motd already exists"'),
    ("/configs/create", file("b") | {"Data": "I am"}, 400, "illegal base64 data at input byte 1"),
    ("/configs/create", file("large", 3_300_000), 400, "bytes"),
    ("/configs/motd/update?version=1", {}, 400, 'desc = only updates to Labels are allowed"'),
    ("/networks/create", OVERLAY | {"Name": "ingress"}, 409, "already exists"),
    ("/networks/create", OVERLAY | {"Name": "host"}, 409, "already exists"),
    ("/networks/create", OVERLAY | {"Name": "none"}, 403, "pre-defined"),
    ("/networks/create", OVERLAY | {"Name": "a.b"}, 400, "DNS name"),
    ("/networks/create", OVERLAY | {"IPAM": OUTSIDE}, 400, "does not contain gateway"),
    ("/networks/create", OVERLAY | {"Ingress": True, "Attachable": True}, 400, "attachable"),
]


async def test_each_request_gets_the_status_of_docker_and_a_reason(tmp_path, monkeypatch):
    async def of_engine(_request, _path=""):
        return [{"Name": "own", "Id": "1"}]

    monkeypatch.setattr("meshswarm.api.docker.networks._of_engine", of_engine)
    cases = [(path, None, *rest) for path, *rest in READS] + CHANGES
    cases += [("/services/create", *case) for case in SERVICES]
    async with api(tmp_path) as (backend, http):
        await http.post("/services/create", json=WEB)
        version = f"={backend.view.service_named('web').version}"
        wrong = []
        for path, body, status, words in cases:
            verb = "GET" if body is None else "POST"
            answer = await http.request(verb, path.replace("=V", version), json=body)
            if answer.status_code != status or words not in answer.text:
                wrong.append((path, status, words, answer.status_code, answer.text[:200]))
        assert [] == wrong
        unmet = Constraint(key="disk", comparison=Comparison.EQUAL, value="ssd")
        assert (unmet,) == backend.view.service_named("unplaced").spec.task.constraints
        (mount,) = backend.view.service_named("b").spec.task.mounts
        assert not mount.create_host_path, "the engine would mount the volume `a`"


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        ("a}} {{ .Task.Slot }}", "a}} 3"),
        ("a \n{{- .Task.Slot -}} b{{/* }} */}} {{- /* c */ -}} c", "a3bc"),
        ('{{"{{"}}.Task.Slot}} {{`"}}`}}', '{{.Task.Slot}} "}}'),
        ('{{ .Task.Slot | printf "%s%%-%v" .Service.Name }}', "web%-3"),
        ('{{ join "|" .Service.Name "" .Task.Slot | print "<" }}', "<web||3"),
        ('{{ index .Service.Labels "a.b" | print "x" }}', "xy"),
        ('{{ .Service.Labels.tier }}-{{ printf "%s!" .Service.Labels.tier }}', "front-front!"),
    ],
)
def test_a_template_gives_the_text_that_go_gives(template, expected):
    labels = {"a.b": "y", "tier": "front"}
    text = placeholders.with_labels(container_reading.translated(template), labels)
    assert expected == placeholders.filled(text, {".Task.Slot": "3", ".Service.Name": "web"})


@pytest.mark.parametrize(
    "template",
    [
        "{{}}",
        '{{ "a }}',
        "{{ .Task.Slot | }}",
        "{{ .Task.Slot | .Task.ID }}",
        "{{ if .Task.Slot }}{{ end }}",
        "{{ .Service.Labels.a.b }}",
        '{{ printf "%d" .Task.Slot }}',
        '{{ printf "{%s}" .Task.Slot }}',
        r'{{ "\u0000.Task.Slot\u0000" }}',
        "{{ .Task.ID }}" * 101,
        '{{ join "' + "-" * 2_000 + '" "" "" "" "" }}',
    ],
    ids=lambda text: text[:30],
)
def test_other_templates_are_refused(template):
    with pytest.raises(container_reading.BadTemplate):
        container_reading.translated(template)
