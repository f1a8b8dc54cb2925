"""The attributes of a published port in its long form."""

from meshswarm.compose.attributes.notation import Rows, yes
from meshswarm.compose.attributes.value_types import choice, text, whole
from meshswarm.compose.convert import ports

PORT: Rows = (
    yes("target", whole(1, 65535), "The port of the container"),
    yes(
        "published",
        ports.published,
        "The port of the node; 0 (default): a free port",
        empty_is_unset=True,
    ),
    yes("protocol", choice(ports.PROTOCOLS, is_open=True), "tcp, udp or sctp", empty_is_unset=True),
    yes("host_ip", ports.host_ip, "The address of the node to listen on"),
    yes(
        "mode",
        ports.mode,
        "ingress (default): on every node; host: on the nodes of the tasks",
        empty_is_unset=True,
    ),
    yes("name", text, "The name of the port"),
    yes("app_protocol", text, "The protocol of the application: http"),
)
