"""Calls about the node as a whole, its frontends and its database."""

import asyncio
from contextlib import suppress
from functools import partial
from pathlib import Path

from node.backend.api import cluster, given, views, wait_views
from node.backend.api.alarms import alarms
from node.backend.api.bitcoinds import bitcoinds
from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.errors import Invalid, Refused

WALLET_CHECK_S = 1.0
MAX_NOTE = 200
MAX_BLOCKS = 500  # of one answer, and of a stale branch


class ClusterCalls(Calls):
    async def getinfo(self) -> View:
        """Return the node's identity, chain state, totals and health."""
        node = self._node
        since = node.books.totals.sum
        return {
            "node_id": node.node_id.hex(),
            "alias": node.config.alias,
            "color": f"#{node.config.color.lower()}",
            "features": node.features.hex(),
            "network": node.config.network,
            "block_height": node.chain.height,
            "block_hash": node.chain.tip.hash[::-1].hex(),
            "block_age_s": round(node.chain.outlook.block_age_s),
            "chain_failure": node.chain.failure,
            "chain_trouble": trouble.text if (trouble := node.chain.outlook.trouble) else None,
            "bitcoinds": bitcoinds(node),
            "epoch": node.epoch,
            "version": node.version,
            "addresses": list(node.announcer.addresses),
            "frontends": [views.frontend(link) for link in node.switchboard.links.values()],
            "graph": {
                "channels": len(node.graph.channels),
                "nodes": len(node.graph.nodes),
                "sequence": node.graph.sequence,
            },
            "forwards": {
                "settled": since.forwarded,
                "failed": since.not_forwarded,
                "pending": node.htlcs.pending_forwards,
                "fee_msat": since.forward_fees_msat,
            },
            "sent": {
                "settled": since.sent,
                "failed": since.not_sent,
                "pending": node.sending.pending,
            },
            "received": {"count": since.received, "msat": since.received_msat},
            "wallet": {
                "sat": node.chain.reserve.wallet_sat,
                "kept_for_closes_sat": node.chain.reserve.wanted_sat(),
            },
            "channel_backup": node.recovery.backups.state,
            "store": {"commits": node.store.commits, "lease_left_s": node.store.lease_left_s},
            "peers": sum(1 for peer in node.switchboard.peers.values() if peer.session),
            "channels": len(node.channels.by_id),
        }

    async def blocks(self, *, after: str) -> list[View]:
        """List up to 500 blocks that follow the block with this hash; after a reorg, those that follow the fork."""
        client, block_hash = self._node.client, given.hexed(after, "after")[::-1]
        for _ in range(MAX_BLOCKS):
            if (parent := await client.previous_block(block_hash)) is None:
                break
            heights = range(
                parent.height + 1, min(self._node.chain.height, parent.height + 1 + MAX_BLOCKS) + 1
            )
            if not heights:
                return []
            first, *later = await client.block_hashes(heights)
            if first == block_hash:
                return [
                    {"height": height, "hash": found[::-1].hex()}
                    for height, found in zip(heights[1:], later, strict=True)
                    if found
                ]
            block_hash = parent.hash
        raise Invalid(f"after: {after} is not on or near the active chain; use `block_hash` of `getinfo`")

    async def onion_address(self, *, address: str = "", announce: bool = True) -> View:
        """Announce or withdraw an onion address; `lntor` repeats this call. Without `address`, change nothing."""
        node = self._node
        if not node.may_speak():
            raise Refused("onion_address: this backend does not lead; ask the one that does")
        try:
            announced = node.announcer.tell_onion(address, announce=announce)
        except Refused as error:
            raise Refused(f"onion_address: {error}") from error
        return {"address": address, "announced": announced}

    async def backup(self, *, target: str) -> View:
        """Copy the SQLite database while the node runs. `target` is a new file on the backend's host."""
        if not Path(target).is_absolute():
            raise Invalid(f"target: {target!r:.80} is relative; give an absolute path on the backend's host")
        node = self._node
        started_s, before = node.runtime.monotonic(), node.store.position
        await node.runtime.run_blocking("backup", partial(node.store.backup, Path(target)))
        return {
            "target": target,
            "epoch": before.epoch,
            "commits": before.commits,
            "duration_ms": 1_000 * (node.runtime.monotonic() - started_s),
        }

    async def channelbackup(self) -> View:
        """Return the encrypted static channel backup (SCB), in hex."""
        backups = self._node.recovery.backups
        return {"backup": backups.newest.hex(), "channels": backups.state["channels"]}

    async def recover(self, *, source: str = "") -> list[View]:
        """List channels being recovered after data loss. `source` is the path of a static channel backup to import."""
        if source and not Path(source).is_absolute():
            raise Invalid(f"source: {source!r:.80} is relative; give an absolute path on the backend's host")
        if source:
            await self._node.recovery.from_file(Path(source))
        return self._node.recovery.progress()

    async def alarms(self) -> list[View]:
        """List conditions that need the operator's attention, each with a remedy."""
        with suppress(TimeoutError):  # a wallet may have been locked since the last check
            async with asyncio.timeout(WALLET_CHECK_S):
                await self._node.chain.check_wallet()
        await self._node.waits.update()
        return list(alarms(self._node))

    async def waits(self, *, overdue: bool = False) -> list[View]:
        """List everything that is [waiting for somebody else](waits.md); with `overdue`, only what has an alarm."""
        monitor = self._node.waits
        await monitor.update()
        return [
            wait_views.wait(self._node, each) for each in (monitor.overdue if overdue else monitor.current)
        ]

    async def note(self, *, text: str) -> View:
        """Publish an annotation, such as the start of an upgrade, on the `events` stream."""
        if not 0 < len(text) <= MAX_NOTE:
            raise Invalid(f"text: has {len(text)} characters; use 1 to {MAX_NOTE}")
        self._node.books.events.tell("note", text)
        return {}

    async def cluster(self) -> View:
        """Return the state, load and version of the backend and each frontend."""
        return cluster.cluster(self._node)

    async def drain(self, *, frontend: str, over_s: float = 60.0) -> View:
        """Stop a frontend from accepting peers, and disconnect its peers gradually over `over_s` seconds."""
        return cluster.drain(self._node, frontend, over_s)

    async def undrain(self, *, frontend: str) -> View:
        """Let a drained frontend accept peers again."""
        return cluster.drain(self._node, frontend, None)

    async def stop(self) -> View:
        """Shut the backend down cleanly. Frontends hold their sessions for the next backend."""
        self._node.stop_requested.set()
        return {}
