"""API handlers: the node's identity, health and settings."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from node.backend.api import arguments
from node.backend.api.alarms import alarms
from node.backend.api.bitcoinds import bitcoinds
from node.backend.api.caller import LOCAL, ORIGIN
from node.backend.api.handlers.base import Handlers
from node.backend.api.handlers.cluster import frontend_info
from node.backend.channels.summary import Trait
from node.backend.node import Node
from node.backend.waits.monitor import TimedWait
from node.config import changes, scope
from node.config.addresses import is_loopback
from node.config.stored import BY_COMMAND, BY_ROLLBACK
from node.config.unusual_values import warnings_for
from node.errors import DoesNotExist, ErrorCode, Invalid, Refused
from node.runtime import logs
from node.runtime.batched_iteration import collect
from node.schema.call import Empty
from node.schema.status import (
    AlarmInfo,
    BlockInfo,
    ChangedSettings,
    LogLevel,
    LogLevelInfo,
    NodeInfo,
    OnionAddress,
    RawBlock,
    StoredSettings,
    WaitInfo,
)

WALLET_CHECK_S = 1.0
MAX_BLOCKS = 500  # of one answer, and of a stale branch


class StatusHandlers(Handlers):
    async def getinfo(self) -> NodeInfo:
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
            "block_age_s": round(node.chain.health.block_age_s),
            "chain_failure": node.chain.failure,
            "chain_trouble": problem.text if (problem := node.chain.health.problem) else None,
            "bitcoinds": bitcoinds(node),
            "epoch": node.epoch,
            "version": node.version,
            "addresses": list(node.announcer.addresses),
            "frontends": [frontend_info(link) for link in node.switchboard.links.values()],
            "graph": {
                "channels": len(node.graph.channels),
                "nodes": len(node.graph.nodes),
                "sequence": node.graph.sequence,
                "synced": node.graph_service.sync_record.is_synced,
                "synced_until_s": node.graph_service.sync_record.synced_until_s or None,
                "unverified_channels": node.graph_service.sync_record.unverified,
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
            "peers": len(node.switchboard.connected),
            "channels": len(node.channels.by_id),
            "channels_usable": len(node.channels.summary[Trait.USABLE]),
            "channels_by_phase": node.channels.summary.phases,
        }

    async def blocks(self, *, after: str) -> list[BlockInfo]:
        client, block_hash = self._node.client, arguments.hex_bytes(after, "after")[::-1]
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

    async def block(self, *, height: int | None, block_hash: str | None, raw: bool) -> RawBlock:
        client, tip = self._node.client, self._node.chain.tip
        if height is not None and block_hash is not None:
            raise Invalid("block_hash: cannot be combined with height; give one of them")
        if block_hash is not None:
            hash_bytes = arguments.hex_bytes(block_hash, "block_hash")[::-1]
            if (
                parent := await client.previous_block(hash_bytes)
            ) is None and hash_bytes != self._node.chain_hash:
                raise DoesNotExist(f"block_hash: bitcoind has no such block: {block_hash}")
            height = 0 if parent is None else parent.height + 1
        elif height is None:
            height, hash_bytes = tip.height, tip.hash
        elif 0 <= height <= tip.height and (active := (await client.block_hashes([height]))[0]) is not None:
            hash_bytes = active
        else:
            raise DoesNotExist(f"height: {height} is out of range; use 0 to {tip.height}")
        data = await client.block(hash_bytes) if raw else None
        if raw and data is None:
            raise DoesNotExist(f"raw: bitcoind does not have block {height}; it may be pruned")
        return {"height": height, "hash": hash_bytes[::-1].hex(), "raw": data.hex() if data else None}

    async def loglevel(self, *, level: LogLevel | None) -> LogLevelInfo:
        if level is not None:
            logs.set_level(level)
        return {"level": logs.level()}

    async def onion_address(self, *, address: str, announce: bool) -> OnionAddress:
        node = self._node
        if not node.may_speak():
            raise Refused("onion_address: this backend does not lead; ask the one that does")
        try:
            announced = node.announcer.set_onion_address(address, announce=announce)
        except Refused as error:
            raise Refused(f"onion_address: {error}") from error
        return {"address": address, "announced": announced}

    async def alarms(self) -> list[AlarmInfo]:
        await self._node.host.refresh()
        with suppress(TimeoutError):  # a wallet may have been locked since the last check
            async with asyncio.timeout(WALLET_CHECK_S):
                await self._node.chain.check_wallet()
        await self._node.waits.update_if_small()
        return list(alarms(self._node))

    async def waits(self, *, overdue: bool) -> list[WaitInfo]:
        monitor = self._node.waits
        await monitor.update()
        return await collect(
            _wait_info(self._node, each) for each in (monitor.overdue if overdue else monitor.current)
        )

    async def stop(self) -> Empty:
        self._node.stop_requested.set()
        return {}

    async def getconfig(self) -> StoredSettings:
        settings = self._node.settings
        view = changes.view_of(settings.record, settings.name, settings.pending)
        await self._node.journal.stored()
        return view

    async def setconfig(
        self,
        *,
        values: dict[str, Any] | None,
        unset: Sequence[str],
        if_version: int | None,
        to_version: int | None,
        author: str,
        force: bool,
    ) -> ChangedSettings:
        settings = self._node.settings
        changes.check_version(settings.record, if_version)
        parsed = changes.requested(settings.record, values, unset, to_version)
        if guarded := self._guarded_keys(parsed):
            self._check_origin(guarded, parsed)
        if parsed.get("tor.only"):
            self._check_frontends_are_hidden()
        # Both of these were decided on this version, and another change may come first.
        version = settings.record.version if guarded or to_version is not None else if_version
        result = await settings.change(
            parsed,
            version,
            source=BY_COMMAND if to_version is None else BY_ROLLBACK,
            author=changes.author_of(author, ORIGIN.get()),
            is_forced=force,
        )
        return {
            "version": settings.record.version,
            "values": parsed,
            "pending": settings.pending,
            "unchecked": result.unchecked,
            "warnings": [*warnings_for(parsed), *result.warnings],
        }

    def _guarded_keys(self, values: scope.Values) -> list[str]:
        is_guarded = self._node.settings.record.programs_need_local_socket and ORIGIN.get() != LOCAL
        return [key for key in scope.RUNS_PROGRAMS if is_guarded and key in values]

    def _check_origin(self, keys: list[str], values: scope.Values) -> None:
        for key in keys:
            if values[key] != self._node.settings.record.value(key):
                raise Refused(
                    f"{key}: decides what runs on the backends' hosts, so it can be changed only over the local "
                    f"socket, and this call came from {ORIGIN.get()}; run `lnnode config` on the leader's host, without --api",
                    error_code=ErrorCode.FORBIDDEN,
                )

    def _check_frontends_are_hidden(self) -> None:
        """A frontend that listens beyond loopback would exit when it receives `tor.only`."""
        for name, link in self._node.switchboard.links.items():
            if link.address and not is_loopback(link.address):
                raise Invalid(
                    f"tor.only: true: the frontend {name} listens at {link.address}; set its `listen` to a "
                    "loopback address first"
                )


def _wait_info(node: Node, timed: TimedWait) -> WaitInfo:
    waiting, row = timed.waiting, timed.waiting.wait.row
    return {
        "wait": waiting.wait.label,
        "subject": row.subject,
        "id": waiting.id.hex(),
        "node_id": None if waiting.peer is None else waiting.peer.hex(),
        "status": waiting.status,
        "waited_s": round(timed.waited_s),
        "due_s": waiting.due_s,
        "due_height": waiting.due_height,
        "waited": str(timed.waited(node.chain.height)),
        "reconnections": timed.reconnections,
        "overdue": timed.is_overdue,
        "remedy": waiting.remedy if timed.is_overdue else "",
    }
