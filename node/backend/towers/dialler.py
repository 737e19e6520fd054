"""Opens a session's connection to a tower, directly or through Tor."""

import asyncio

from node.backend.peers.frontend_choice import dialling
from node.backend.towers.records import TowerRecord
from node.config.addresses import kind_of
from node.config.model import BackendConfig
from node.crypto.hashes import hkdf
from node.crypto.keys import public_key
from node.errors import Refused
from node.peer.handshake import HandshakeInitiator
from node.runtime.runtime import Runtime
from node.runtime.socks import SocksProxy
from node.runtime.tower_stream import TowerStream
from node.wire import wtwire

TIMEOUT_S, PROXY_TIMEOUT_S = 15.0, 120.0  # to connect, and for each answer


class TowerDialler:
    def __init__(self, runtime: Runtime, config: BackendConfig, seed: bytes, chain_hash: bytes) -> None:
        self._runtime = runtime
        self.config = config
        self._secret = hkdf(seed, b"lnnode tower sessions")
        self._chain_hash = chain_hash

    def session_id(self, index: int) -> bytes:
        return public_key(self._session_secret(index))

    def _session_secret(self, index: int) -> bytes:
        """Unrelated to the node key, so that a tower does not learn who its client is."""
        return hkdf(self._secret, index.to_bytes(8, "big"))

    def socks_for(self, address: str) -> str:
        """The proxy through which this address is dialled; empty for none. Raises Refused."""
        kind = kind_of(address)
        way, socks = dialling(self.config.tor).way(kind), self.config.towers.socks or self.config.tor.socks
        if way == "never":
            raise Refused(f"{kind} addresses are not dialled (tor.{kind}: never)")
        if way == "proxy" and not socks:
            raise Refused(f"{kind} addresses need a SOCKS proxy; name one in tor.socks or towers.socks")
        return socks if way == "proxy" else ""

    async def open(self, tower: TowerRecord, address: str, index: int) -> TowerStream:
        """A connection on which both sides have sent Init. Raises OSError, MalformedMessage and Refused."""
        secret, proxy = self._session_secret(index), None
        # a member is on the cluster's own network, like a frontend
        if socks := "" if tower.member else self.socks_for(address):
            login = hkdf(secret, b"socks", 8).hex() if self.config.tor.isolate else ""
            proxy = SocksProxy(socks, login, login)
        timeout_s = PROXY_TIMEOUT_S if proxy else TIMEOUT_S
        stream = TowerStream(HandshakeInitiator(secret, self._runtime.entropy(32), tower.key), timeout_s)
        try:
            async with asyncio.timeout(timeout_s):
                await self._runtime.connect(address, lambda: stream, proxy=proxy)
            await stream.send([wtwire.init(self._chain_hash, is_tower=False)])
            wtwire.check_init(await stream.receive(wtwire.TowerInit), self._chain_hash)
        except BaseException:
            stream.close()
            raise
        return stream
