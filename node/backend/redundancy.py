"""Checks what no member reports: that commits are replicated, and that our public addresses reach the node."""

import asyncio
import ipaddress
from collections.abc import Callable, Iterable
from contextlib import suppress

from node.backend.peers.frontend_choice import is_reached
from node.backend.peers.switchboard import Switchboard
from node.backend.store.journal import READER_LANE
from node.backend.store.replication import Replication
from node.backend.store.store import Store, StoreUnavailable
from node.config.addresses import kind_of, split_address
from node.errors import Refused
from node.peer.handshake import HandshakeInitiator
from node.runtime.runtime import Runtime
from node.wire.ids import NodeId

REPLICATION_INTERVAL_S = 5.0
DIAL_INTERVAL_S = 60.0
FAILED_DIALS = 2  # in a row
KEY_SIZE = 32


class RedundancyMonitor:
    def __init__(
        self,
        runtime: Runtime,
        store: Store,
        switchboard: Switchboard,
        node_id: NodeId,
        addresses: Callable[[], Iterable[str]],
        network: str,
    ) -> None:
        self._runtime = runtime
        self._store = store
        self._switchboard = switchboard
        self._node_id = node_id
        self._addresses = addresses
        self._network = network
        self._failures: dict[str, tuple[int, str]] = {}  # by address: how many in a row, and the last
        self.replication: Replication | None = None
        self.expects_replica = False

    async def watch_replication(self) -> None:
        while True:
            with suppress(StoreUnavailable):
                self.replication = await self._runtime.run_blocking(READER_LANE, self._store.replication)
                if self.replication is None:
                    return
                self.expects_replica |= self.replication.is_set_up
            await asyncio.sleep(REPLICATION_INTERVAL_S)

    @property
    def unreachable(self) -> dict[str, str]:
        """Why, by address."""
        return {address: why for address, (count, why) in self._failures.items() if count >= FAILED_DIALS}

    async def watch_addresses(self) -> None:
        while True:
            await asyncio.sleep(DIAL_INTERVAL_S)
            addresses = list(filter(self._may_dial, self._addresses()))
            self._failures = {each: known for each, known in self._failures.items() if each in addresses}
            for address in addresses:  # one at a time: any session with a node answers all dials to it
                await self._dial(address)

    def _may_dial(self, address: str) -> bool:
        """On regtest, announced addresses are often made up."""
        if not is_reached(self._switchboard.links.values(), address, self._switchboard.dialling):
            return False
        is_ip = kind_of(address) in ("ipv4", "ipv6")
        return self._network != "regtest" or (
            is_ip and ipaddress.ip_address(split_address(address)[1]).is_loopback
        )

    async def _dial(self, address: str) -> None:
        """Through a frontend, and so by the node's rules for Tor. The key is a stranger's."""
        keys = self._runtime.entropy(KEY_SIZE), self._runtime.entropy(KEY_SIZE)
        try:
            await self._switchboard.connect(self._node_id, address, HandshakeInitiator(*keys, self._node_id))
        except Refused as error:
            # Behind some NATs a host never reaches its own public address.
            if address in self._failures or kind_of(address) == "onion":
                self._failures[address] = self._failures.get(address, (0, ""))[0] + 1, str(error)
        else:
            self._failures[address] = 0, ""
