"""A peer that is a cluster itself, in real processes or in a world: it is commanded by its API alone."""

import asyncio
from collections.abc import Mapping
from typing import Any

from lnsim.process.api_client import Node, Unreachable
from lnsim.scenario.clusters import clustered
from lnsim.scenario.model import Topology
from lnsim.scenario.network import node_names
from lnsim.scenario.stage import Group
from node.backend.api.commands import READS

RETRY_S = 0.25
MAX_RETRIES = 240  # a minute: a backend that was killed is back long before


class ClusteredPeer:
    """Implements `lnsim.scenario.stage.PeerNode`."""

    def __init__(self, name: str, node_id: str, address: str, api: Node) -> None:
        self.name = name
        self.node_id = node_id
        self.address = address
        self._api = api

    async def call(self, name: str, **arguments: Any) -> Any:
        """What only reads waits for a backend that is away; anything else may have been done. Raises CallFailed."""
        for _ in range(MAX_RETRIES if name in READS else 0):
            try:
                return await self._api.call(name, **arguments)
            except Unreachable:
                await asyncio.sleep(RETRY_S)
        return await self._api.call(name, **arguments)


def groups_of(topology: Topology, peers: Mapping[str, ClusteredPeer]) -> dict[str, Group]:
    """`peers`: all that are clusters, by name."""
    return {
        group: Group(group, spec, tuple(peers[name] for name in node_names(group, spec)))
        for group, spec in clustered(topology).items()
    }
