"""The configuration of `lnnode balancer`, which keeps HAProxy's servers equal to the membership."""

from typing import Annotated

from node.config.cluster import ClusterConfig
from node.config.section import ConfigSection, about

PER_ADDRESS = 20
BIND = r"^[\w.:\[\]-]*:[0-9]{1,5}( v6only)?\Z"
PATH = r"^/[^\s\"'#\\$]+\Z"  # must be one word in haproxy.cfg


class BalancerConfig(ConfigSection, frozen=True, kw_only=True):
    cluster: ClusterConfig
    bind: Annotated[
        tuple[Annotated[str, about("HOST:PORT, or :PORT for all of IPv4.", pattern=BIND)], ...],
        about("Where peers connect.", min_length=1),
    ]
    metrics: Annotated[str, about("HOST:PORT of HAProxy's Prometheus metrics.", pattern=BIND)]
    max_connections: Annotated[int, about("Peers at a time. Each takes two open files.", ge=1)]
    haproxy_config: Annotated[str, about("The file that is kept current.", pattern=PATH)]
    socket: Annotated[str, about("Path of HAProxy's runtime API.", pattern=PATH)]
    unit: Annotated[str, about("HAProxy's systemd unit. If empty, HAProxy runs as a child process.")] = ""
    max_connections_per_address: Annotated[
        int,
        about(
            "Connections at a time from one IP address. Half as many again may begin in ten seconds.", ge=1
        ),
    ] = PER_ADDRESS
