"""`lnd-api` in front of a test cluster."""

from contextlib import ExitStack, closing
from pathlib import Path

from msgspec import Struct

from lnsim.peers.hub import NodeUnderTest
from lnsim.process.ports import LOOPBACK, ReservedPort

PROCESS = "lnd-api"


class LndEndpoint(Struct, frozen=True):
    """What an application for LND connects with. `rest` is a URL, and `rpc` the HOST:PORT of gRPC."""

    rest: str
    rpc: str
    certificate: Path
    macaroon: Path  # admin.macaroon; invoice.macaroon and readonly.macaroon are beside it

    @property
    def macaroon_hex(self) -> str:
        """The value of the header `Grpc-Metadata-macaroon`."""
        return self.macaroon.read_bytes().hex()


async def start_lnd_api(hub: NodeUnderTest) -> LndEndpoint:
    """It outlives restarts of the backend. Raises ProcessFailed."""
    with ExitStack() as ports:
        rest, rpc = (ports.enter_context(closing(ReservedPort(LOOPBACK))).number for _ in range(2))
        config = {
            "api": hub.api_address,
            "api_password": hub.api_password,
            "listen": f"{LOOPBACK}:{rest}",
            "rpc_listen": f"{LOOPBACK}:{rpc}",
            "directory": str(hub.directory / PROCESS),
            "log": {"level": "warning"},
        }
        argv = [*hub.command(PROCESS), hub.write(PROCESS, config)]
        ready = (await hub.supervisor.start(PROCESS, argv)).ready
    macaroon = Path(ready["macaroons"]) / "admin.macaroon"
    return LndEndpoint(f"https://{ready['rest']}", ready["rpc"], Path(ready["certificate"]), macaroon)
