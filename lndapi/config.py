"""The configuration of `lnd-api`."""

from pathlib import Path
from typing import Annotated

from node.config.model import LogConfig
from node.config.section import ConfigSection, about


class Config(ConfigSection, frozen=True):
    """lnd-api: LND's API in front of a node."""

    api: Annotated[
        str,
        about(
            "Address of the backend's API: unix:PATH or HOST:PORT. Several, separated by commas, follow a failover."
        ),
    ] = "unix:~/.lnnode/api.sock"
    api_password: Annotated[str, about("The backend's API password. LNNODE_API_PASSWORD also sets it.")] = ""
    api_authority: Annotated[
        str,
        about(
            "Path of the CA certificate (authority.pem), if the backend's API uses TLS. A copy in `directory` follows `lnnode certs rotate`."
        ),
    ] = ""
    listen: Annotated[str, about("Address of the REST interface.")] = "127.0.0.1:8080"
    rpc_listen: Annotated[
        str, about("Address of the gRPC interface, which needs the `lnd` extra. If empty, REST only.")
    ] = "127.0.0.1:10009"
    directory: Annotated[
        str, about("Directory of tls.cert and the macaroons, laid out as LND's. It is created if missing.")
    ] = "~/.lnd"
    names: Annotated[
        tuple[str, ...], about("Extra host names and addresses for a newly created tls.cert.")
    ] = ()
    log: LogConfig = LogConfig()

    @property
    def place(self) -> Path:
        return Path(self.directory).expanduser()
