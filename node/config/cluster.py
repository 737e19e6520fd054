"""The section `cluster`: membership and certificates that the node manages itself."""

import ipaddress
import re
from pathlib import Path
from typing import Annotated

from node.config.addresses import split_address
from node.config.section import ConfigSection, about
from node.errors import Invalid, Refused

MEMBER_FILE = "member.pem"  # key and certificate together, so that one rename replaces both
AUTHORITY_FILE = "authority.pem"
# A joining member chooses its name and host, and they end up in file names and rendered configuration files.
NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
HOST_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9.-]{0,252}")


class ClusterConfig(ConfigSection, frozen=True):
    directory: Annotated[
        str,
        about(
            "Directory of this member's key and certificate, which the process renews itself. It replaces "
            "`tls`. If empty, certificates are managed by hand."
        ),
    ] = ""
    listen: Annotated[str, about("Backends only: HOST:PORT of the join endpoint.")] = ""
    host: Annotated[str, about("Backends only: the address or name at which members reach this host.")] = ""
    name: Annotated[
        str, about("The first backend's member name. If empty, the name in its certificate, or `backend`.")
    ] = ""

    @property
    def is_managed(self) -> bool:
        return bool(self.directory)

    @property
    def path(self) -> Path:
        return Path(self.directory).expanduser()


def check_cluster(cluster: ClusterConfig, source: str, *, is_backend: bool) -> None:
    """Raises Refused."""
    given = [field for field in ("listen", "host", "name") if getattr(cluster, field)]
    if given and not is_backend:
        raise Refused(f"{source}: cluster.{given[0]}: is for backends only; remove it")
    if given and not cluster.is_managed:
        raise Refused(f"{source}: cluster.{given[0]}: has no effect without cluster.directory; set both")
    if not (is_backend and cluster.is_managed):
        return
    for field, example in (("listen", "0.0.0.0:9737"), ("host", "10.0.0.21")):
        if field not in given:
            raise Refused(f"{source}: cluster.{field}: is missing; set it, for example to {example}")
    try:
        check_host(cluster.host, "cluster.host")
        check_name(cluster.name or "backend", "cluster.name")
    except Refused as error:
        raise Refused(f"{source}: {error}") from error
    try:
        kind, _, port = split_address(cluster.listen)
    except Refused as error:
        raise Refused(f"{source}: cluster.listen: {error}") from error
    if kind != "tcp" or not port:
        raise Refused(f"{source}: cluster.listen: {cluster.listen} has no fixed TCP port; use HOST:PORT")


def check_name(name: str, field: str = "name") -> None:
    """Raises Invalid."""
    if not NAME.fullmatch(name):
        raise Invalid(
            f"{field}: {name!r:.80} is not a member name; use up to 64 letters, digits, dots, dashes and "
            "underscores, beginning with a letter or digit"
        )


def check_host(host: str, field: str = "host") -> None:
    """Raises Invalid."""
    try:
        is_valid = "%" not in host and not ipaddress.ip_address(host).is_unspecified
    except ValueError:
        is_valid = bool(HOST_NAME.fullmatch(host))
    if not is_valid:
        raise Invalid(
            f"{field}: {host!r:.80} cannot be dialled; use an IP address or host name, without a port"
        )
