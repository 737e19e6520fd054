"""Real LND, Core Lightning, Eclair and bitcoind as an application needs them: with credentials and lasting ports."""

import ipaddress
import ssl
from collections.abc import Sequence
from pathlib import Path

import aiohttp
from cryptography import x509

from lnsim.devnet.port_book import PortBook
from lnsim.peers.foreign import bitcoind
from lnsim.peers.foreign.core_lightning import CoreLightningDriver
from lnsim.peers.foreign.driver import CALL_S, BitcoindAccess, NodeDriver, require
from lnsim.peers.foreign.eclair import EclairDriver
from lnsim.peers.foreign.external_nodes import KINDS
from lnsim.peers.foreign.lnd import Lnd
from lnsim.process.api_client import CallFailed, CallUnanswered
from lnsim.process.ports import LOOPBACK, ReservedPort
from lnsim.process.process import ExternalProgram
from lnsim.scenario.model import OURS, Topology
from node.errors import Refused

RESUMABLE = ("lnd", "cln", "eclair")
MACAROONS = Path("data/chain/bitcoin/regtest")
CLN_REST_PLUGIN, CLN_GRPC_PLUGIN = "clnrest", "cln-grpc"
CONTAINER_HOST = "host.docker.internal"


class AuthenticatedLnd(Lnd):
    """With TLS and macaroons."""

    access_flags = (f"--tlsextradomain={CONTAINER_HOST}", "--tlscertduration=87600h")

    async def command(self) -> Sequence[str]:
        self._rest = self._rest.replace("http:", "https:")
        return await super().command()

    async def is_ready(self) -> bool:
        if self._http is not None:  # it may have read a file that LND was still writing
            http, self._http = self._http, None
            await http.close()
        return await super().is_ready()

    def _session(self) -> aiohttp.ClientSession:
        if self._http is None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            try:
                context.load_verify_locations(self.directory / "tls.cert")
                macaroon = (self.directory / MACAROONS / "admin.macaroon").read_bytes()
            except OSError as error:
                raise CallUnanswered(f"{self.name} has no credentials yet") from error
            self._http = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(ssl=context),
                headers={"Grpc-Metadata-macaroon": macaroon.hex()},
                timeout=aiohttp.ClientTimeout(CALL_S),
            )
        return self._http


class KeptEclair(EclairDriver):
    async def command(self) -> Sequence[str]:
        if (path := self.directory / "eclair.conf").exists():  # a snapshot's copy has other ports
            path.write_text(self._configuration())
        return await super().command()


def reason_not_to_keep(topology: Topology) -> str:
    """Why this network could not be resumed, with the remedy; empty if it can."""
    for group, spec in topology.peers.items():
        if spec.implementation not in (OURS, *RESUMABLE):
            return f"{group} runs {spec.implementation}, whose state cannot be kept; use ours, {', '.join(RESUMABLE)}"
    if topology.cluster.tor is not None:
        return "the private Tor network cannot be kept; leave topology.cluster.tor out"
    if topology.cluster.backend.get("database"):
        return "a snapshot would lack a database on a server; leave topology.cluster.backend.database out"
    return ""


def program_of(implementation: str, asked_by: str) -> str:
    """Its path. Raises Refused with the remedy."""
    path = require(KINDS[implementation].program, asked_by)
    if lacks := KINDS[implementation].lacks():
        raise Refused(f"{asked_by}: {lacks}")
    return path


def has_cln_plugin(lightningd: str, name: str) -> bool:
    """Its REST and gRPC plugins are built only where Rust is installed."""
    programs = Path(lightningd).resolve().parent
    places = (programs.parent / "libexec/c-lightning/plugins", programs.parent / "plugins")
    return any((place / name).exists() for place in places)


def make_driver(
    implementation: str, name: str, directory: Path, chain: BitcoindAccess, book: PortBook
) -> NodeDriver:
    """Raises Refused."""

    def reserve(purpose: str) -> ReservedPort:
        return ReservedPort(LOOPBACK, book.port(f"{name}.{purpose}"))

    path = program_of(implementation, name)
    driver: NodeDriver
    match implementation:
        case "lnd":
            driver = AuthenticatedLnd(path, name, directory, chain, reserve)
        case "cln":
            driver = CoreLightningDriver(path, name, directory, chain, reserve)
            settings = ["log-level=info"]
            if has_cln_plugin(path, CLN_REST_PLUGIN):
                settings += [f"clnrest-port={book.port(f'{name}.api')}", "clnrest-protocol=http"]
            if has_cln_plugin(path, CLN_GRPC_PLUGIN):
                settings += [f"grpc-port={book.port(f'{name}.rpc')}"]
            driver.settings = settings
        case "eclair":
            driver = eclair = KeptEclair(path, name, directory, chain, reserve)
            eclair.password = book.password(name)
        case _:
            driver = KINDS[implementation](path, name, directory, chain)
    return driver


def discard_certificate_without(directory: Path, hosts: Sequence[str]) -> bool:
    """Delete an LND directory's certificate unless it names all these addresses, so that a new one is made."""
    certificate = directory / "tls.cert"
    if not hosts or not certificate.exists():
        return False
    extensions = x509.load_pem_x509_certificate(certificate.read_bytes()).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    if set(map(ipaddress.ip_address, hosts)) <= set(names.get_values_for_type(x509.IPAddress)):
        return False
    certificate.unlink()
    (directory / "tls.key").unlink(missing_ok=True)
    return True


def bitcoind_child(directory: Path, logs: Path, chain: BitcoindAccess) -> ExternalProgram:
    """Raises Refused."""

    async def has_loaded() -> bool:
        try:
            return bool((await chain.wallet(None).call("getmempoolinfo"))["loaded"])  # after any reindex
        except CallFailed:
            return False

    argv = list(bitcoind.command(require("bitcoind", "topology.chain.bitcoind"), directory, chain))
    argv += [f"-wallet={path.parent.name}" for path in directory.glob("regtest/wallets/*/wallet.dat")]
    if (directory / "regtest/bitcoind.pid").exists():  # it was killed, and its index lacks the last blocks
        argv.append("-reindex")
    return ExternalProgram("chain", argv, logs, has_loaded, bitcoind.START_S)
