"""The bitcoind of a run: the embedded chain, or a Bitcoin Core that the run starts on regtest and loopback."""

import base64
import http.client
import secrets
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Protocol

import msgspec

from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.chain.fee_market import MarketFeerates
from lnsim.chain.model import COIN
from lnsim.chain.policy import CORE_POLICIES, STRICTEST, MempoolPolicy
from lnsim.process.ports import LOOPBACK, ReservedPort
from node.errors import Refused

START_S = 60.0
POLL_S = 0.05


class Bitcoind(Protocol):
    policy: MempoolPolicy

    def exchange(self, wallet: str | None, body: bytes) -> tuple[int, bytes]:
        """The HTTP status and body that answer a JSON-RPC request."""
        ...

    def set_market(self, market: MarketFeerates) -> None: ...

    def close(self) -> None: ...


class RpcFailed(Refused):
    """bitcoind's error reply."""


def rpc(bitcoind: Bitcoind, method: str, *params: Any) -> Any:
    """Raises RpcFailed."""
    body = msgspec.json.encode({"id": 0, "method": method, "params": params})
    reply = msgspec.json.decode(bitcoind.exchange(None, body)[1])
    if reply.get("error"):
        raise RpcFailed(f"{method}: {reply['error']['message']}")
    return reply["result"]


class Embedded:
    def __init__(self, now: Callable[[], float], directory: Path, version: int | None = None) -> None:
        self._node = EmbeddedBitcoind(now, datadir=directory, blocks=1)
        self._node.txindex = False
        self.policy = self._node.chain.mempool.policy = CORE_POLICIES[version] if version else STRICTEST

    def exchange(self, wallet: str | None, body: bytes) -> tuple[int, bytes]:
        return self._node.exchange(wallet, body)

    def set_market(self, market: MarketFeerates) -> None:
        self._node.chain.follow_fees([market, market])  # it must outlast the next block

    def close(self) -> None:
        self._node.close()


class Core:
    """Calls block, so virtual time stands still meanwhile.

    Regtest has no fee estimates, so the market answers for them. The mempool is never full.
    """

    def __init__(self, program: str, now: Callable[[], float], directory: Path) -> None:
        """Raises Refused if it does not start."""
        self._now = now
        self._estimates: dict[int, int] = {}
        self._port, password = ReservedPort(LOOPBACK), secrets.token_hex(16)
        self._headers = {"Authorization": "Basic " + base64.b64encode(f"lnsim:{password}".encode()).decode()}
        self._connection = http.client.HTTPConnection(LOOPBACK, self._port.number, timeout=START_S)
        (data := directory / "bitcoind").mkdir()
        self._process = subprocess.Popen(
            [
                *(program, "-regtest", f"-datadir={data}", "-connect=0", "-dnsseed=0", "-listen=0"),
                *(f"-rpcbind={LOOPBACK}", f"-rpcallowip={LOOPBACK}", f"-rpcport={self._port.number}"),
                *("-rpcuser=lnsim", f"-rpcpassword={password}", "-rpcservertimeout=3600"),
                *("-acceptnonstdtxn=0", "-fallbackfee=0.0001", f"-mocktime={int(now())}", "-keypool=20"),
                *("-checkmempool=0", "-checkblockindex=0", "-unsafesqlitesync", "-nodebuglogfile"),
                *("-maxsigcachesize=1", "-dbcache=4", "-par=1", "-rpcthreads=1", "-printtoconsole=0"),
            ],
            stdout=subprocess.DEVNULL,
        )
        try:
            self.policy = CORE_POLICIES[
                min(max(self._version(program), min(CORE_POLICIES)), max(CORE_POLICIES))
            ]
        except BaseException:
            self.close()
            raise

    def _version(self, program: str) -> int:
        end_s = time.monotonic() + START_S
        while self._process.poll() is None and time.monotonic() < end_s:
            try:
                return int(rpc(self, "getnetworkinfo")["version"]) // 10_000
            except (OSError, RpcFailed):
                self._connection.close()
                time.sleep(POLL_S)
        raise Refused(
            f"{program} ended, or did not answer within {START_S:g} s; check that it is Bitcoin Core"
        )

    def exchange(self, wallet: str | None, body: bytes) -> tuple[int, bytes]:
        if b'"estimatesmartfee"' not in body:
            self._connection.request(
                "POST", "/" if wallet is None else f"/wallet/{wallet}", body, self._headers
            )
            response = self._connection.getresponse()
            return response.status, response.read()
        request = msgspec.json.decode(body)
        if isinstance(request, list):
            replies = [self.exchange(wallet, msgspec.json.encode(call))[1] for call in request]
            return 200, b"[" + b",".join(replies) + b"]"
        target = max(known for known in self._estimates if known <= request["params"][0])
        result = {"feerate": self._estimates[target] / COIN, "blocks": target}
        return 200, msgspec.json.encode({"id": request["id"], "result": result, "error": None})

    def set_market(self, market: MarketFeerates) -> None:
        self._estimates = market.estimates
        rpc(self, "setmocktime", int(self._now()))

    def close(self) -> None:
        self._connection.close()
        self._process.kill()  # its directory is thrown away
        self._process.wait()
        self._port.close()
