"""Rude connections come from many hosts: on this machine from many of its loopback addresses."""

import asyncio
import sys
from collections.abc import Callable
from itertools import count

from node.runtime.addresses import split_address
from node.runtime.runtime import ProtocolFactory, SystemRuntime
from node.runtime.socks import Proxy
from node.runtime.tls.mutual import Tls

HOSTS = 140  # each in a network of its own, and none that honest peers come from
LOOPBACK = "127."


class ManyHosts(SystemRuntime):
    """The real world, as someone sees it who has many addresses there. Only Linux has more than one on loopback."""

    def __init__(self, on_failure: Callable[[str, BaseException], None]) -> None:
        super().__init__(on_failure)
        self._turns = count()

    async def connect(
        self, address: str, factory: ProtocolFactory, *, tls: Tls | None = None, proxy: Proxy | None = None
    ) -> asyncio.Protocol:
        kind, host, port = split_address(address)
        if kind == "unix" or proxy or tls or not host.startswith(LOOPBACK) or sys.platform != "linux":
            return await super().connect(address, factory, tls=tls, proxy=proxy)
        source = f"127.66.{next(self._turns) % HOSTS}.1"
        _, protocol = await asyncio.get_running_loop().create_connection(
            factory, host, port, local_addr=(source, 0)
        )
        return protocol
