"""Edge cases of BOLT 7: peers announce channels with real funding outputs, and read what the hub relays and serves."""

import asyncio
from collections.abc import Mapping, Sequence
from functools import cached_property

from msgspec.structs import replace

from lnsim.run.workloads.edge_cases.gossip_peer import (
    CAPACITY_SAT,
    CHAIN,
    GossipPeer,
    ThirdPartyChannel,
    checksum,
    encoded_ids,
    with_wrong_signature,
)
from lnsim.run.workloads.edge_cases.relay import policy_of
from lnsim.run.workloads.edge_cases.suite import Case, EdgeCaseSuite, at_rest, expect
from node.bitcoin.transaction import Transaction, TxIn, TxOut, multisig_witness, sighash, with_witness
from node.crypto.keys import public_key, sign
from node.wire import bolt1, bolt7
from node.wire.codec import Message, encode

RELAY_S, ANSWER_S = 1.3, 0.3  # a frontend flushes once a second
SYNC_TIMEOUT_S = 60.0
RENEWAL_S = 11.0  # the hub looks at its own updates every ten
DAY_S, STALE_S, GONE_S, MARGIN_S = 86_400, 14 * 86_400, 600, 300
ANNOUNCE_BLOCKS, FORGET_BLOCKS = 6, 72
ALL = 0xFFFF_FFFF
OTHER_CHAIN = bytes(32)
DISABLE = 2
HOSTNAME = b"\5\7invalid\x26\7"  # an address descriptor
BURST = 7  # updates of one channel: more than pass at once


class GossipCases(EdgeCaseSuite):
    """The channels are closed at the end, and their funds returned."""

    def cases(self) -> Sequence[Case]:
        return (
            self._channel_announcements,
            self._updates_and_nodes,
            self._filters,
            self._queries,
            self._sync,
            self._own_updates,
            self._stale_channel,
            self._spent_channel,
            self._revived_channel,
            self._unanswered_sync,
        )

    async def finish(self) -> None:
        for peer in self._peers:
            peer.connection.abort()
        for channel in list(self._unspent):
            await self._spend(channel)
        await self._mine(FORGET_BLOCKS + 1)

    @cached_property
    def _peers(self) -> list[GossipPeer]:
        return []

    @cached_property
    def _unspent(self) -> list[ThirdPartyChannel]:
        return []

    @property
    def _now_s(self) -> int:
        return int(self._runtime.now())

    async def _peer(self, *first: bytes | Message, answers_queries: bool = False) -> GossipPeer:
        """A new one, which has the answers to its first messages."""
        peer = GossipPeer(self._runtime, self._stage, answers_queries=answers_queries)
        self._peers.append(peer)
        await peer.connect()
        peer.send(*first)
        await asyncio.sleep(ANSWER_S)
        return peer

    async def _listener(self, first_s: int = 0, range_s: int = ALL) -> GossipPeer:
        return await self._peer(bolt7.GossipTimestampFilter(CHAIN, first_s, range_s))

    async def _answers(self, query: Message) -> GossipPeer:
        peer = await self._peer(query)
        peer.connection.abort()
        return peer

    async def _served(self, channel: ThirdPartyChannel, flags: int | None = None) -> list[bytes]:
        wanted = None if flags is None else bolt7.EncodedArray(0, bytes((flags,)))
        inbox = (await self._answers(bolt7.QueryShortChannelIds(CHAIN, encoded_ids(channel), wanted))).inbox
        expect(encode(bolt7.ReplyShortChannelIdsEnd(CHAIN, 1)) in inbox, "does not end its answer to a query")
        names = channel.short_channel_id.to_bytes(8), *map(public_key, channel.secrets)
        return [raw for raw in inbox if any(name in raw for name in names)]

    async def _funded(self, depth: int = ANNOUNCE_BLOCKS) -> ThirdPartyChannel:
        channel = ThirdPartyChannel.drawn(self._draw)
        raw, (txid, index) = self._payment_to(channel.script, CAPACITY_SAT)
        await self._chain.mine_only([raw])
        channel = replace(
            channel, txid=txid, short_channel_id=await self._chain.height() << 40 | 1 << 16 | index
        )
        self._unspent.append(channel)
        await self._mine(depth - 1)
        return channel

    async def _announced(self, timestamp: int) -> ThirdPartyChannel:
        channel = await self._funded()
        await self._peer(*channel.messages(timestamp))
        await asyncio.sleep(RELAY_S)
        expect(await self._served(channel) == channel.messages(timestamp), "does not serve a valid channel")
        return channel

    async def _spend(self, channel: ThirdPartyChannel) -> None:
        self._unspent.remove(channel)
        spent = TxIn(channel.txid, channel.short_channel_id & 0xFFFF)
        tx = Transaction(2, (spent,), (TxOut(CAPACITY_SAT - 1_000, self._refund_script()),), 0).serialize()
        digest = sighash(tx, 0, channel.script, CAPACITY_SAT)
        signatures = {public_key(key): sign(key, digest) for key in channel.secrets[2:]}
        self._host.rpc(
            None,
            "sendrawtransaction",
            with_witness(tx, 0, multisig_witness(channel.script, signatures)).hex(),
        )

    async def _ignores(self, channel: ThirdPartyChannel, invalid: Mapping[str, bytes]) -> None:
        listener, before = await self._listener(), await self._served(channel)
        for raw in invalid.values():
            (await self._peer(raw)).connection.abort()
        await asyncio.sleep(RELAY_S)
        after = await self._served(channel)
        for what, raw in invalid.items():
            expect(raw not in (*after, *listener.inbox), f"accepted {what}")
        expect(after == before, "invalid gossip has changed a channel")

    async def _channel_announcements(self) -> None:
        channel = await self._funded()
        invalid = {
            f"a wrong signature {n + 1}": with_wrong_signature(channel.announcement(), n) for n in range(4)
        }
        other_keys = replace(channel, secrets=ThirdPartyChannel.drawn(self._draw).secrets)
        invalid["a channel whose output has other keys"] = other_keys.announcement()
        invalid["a channel of another chain"] = channel.announcement(OTHER_CHAIN)
        swapped = replace(channel, secrets=channel.secrets[1::-1] + channel.secrets[2:])
        invalid["node ids in the wrong order"] = swapped.announcement()
        await self._ignores(channel, invalid)
        await self._spend(spent := await self._funded())
        await self._mine(1)
        await self._ignores(spent, {"a channel whose output is spent": spent.announcement()})
        young = await self._funded(ANNOUNCE_BLOCKS - 1)
        listener, messages = await self._listener(), young.messages(self._now_s)
        await self._peer(channel.announcement(), *messages)
        expect(not await self._served(young), "accepted a channel with five confirmations")
        await self._mine(1)
        await asyncio.sleep(RELAY_S)
        relayed = [raw for raw in listener.inbox if raw in messages]
        expect(set(relayed) == set(messages), "has not relayed an early channel at its sixth confirmation")
        expect(relayed[0] == messages[0], "relayed a channel's gossip ahead of its announcement")
        heard = listener.inbox + (await self._listener()).inbox
        expect(channel.announcement() not in heard, "relayed a channel that has no update")

    async def _updates_and_nodes(self) -> None:
        now_s = self._now_s
        channel, far_s = await self._announced(now_s), now_s + DAY_S + MARGIN_S
        invalid = {
            "an update from the far future": channel.update(0, far_s),
            "an update of another chain": channel.update(0, now_s + 9, chain_hash=OTHER_CHAIN),
            "an update with dont_forward": channel.update(0, now_s + 8, message_flags=3),
            "an update of the other node": channel.update(0, now_s + 7, channel_flags=1),
            "a maximum above the capacity": channel.update(
                1, now_s + 6, htlc_maximum_msat=1_000 * CAPACITY_SAT + 1
            ),
            "a minimum above the maximum": channel.update(
                1, now_s + 5, htlc_minimum_msat=1_000 * CAPACITY_SAT + 1
            ),
            "another update of the same time": channel.update(1, now_s + 1, fee_base_msat=5),
            "an older update": channel.update(0, now_s - 1),
            "a node from the far future": channel.node(0, far_s),
            "a node with a wrong signature": with_wrong_signature(channel.node(0, now_s + 5)),
            "another node_announcement of the same time": channel.node(1, now_s + 1, rgb_color=b"new"),
            "a node with two hostnames": channel.node(0, now_s + 4, addresses=2 * HOSTNAME),
            "a node with a cut address": channel.node(1, now_s + 4, addresses=HOSTNAME[:-1]),
            "a node without channels": channel.node(2, now_s),
        }
        await self._ignores(channel, invalid)
        forger = await self._peer(with_wrong_signature(channel.update(0, now_s + 2)))
        expect(forger.all_of(bolt1.Warning), "sends no warning for a wrong signature")
        listener, newest = await self._listener(), channel.messages(now_s + 1)
        newest[3] = channel.node(0, now_s + 1, addresses=HOSTNAME)
        burst = [channel.update(1, now_s + DAY_S - MARGIN_S + n) for n in range(BURST)]
        await self._peer(*newest, *burst[:-2], burst[-1], burst[-2])
        await asyncio.sleep(2 * RELAY_S)
        newest[2] = burst[-1]
        expect(set(newest) <= set(listener.inbox), "has not relayed the newest gossip of a burst")
        await self._restart()
        expect(await self._served(channel) == newest, "lacks the newest gossip after a restart")

    async def _filters(self) -> None:
        channel, now_s = await self._funded(), self._now_s
        messages = channel.messages(now_s)
        first, second = ({messages[0], *messages[1 + side :: 2]} for side in (0, 1))
        sources = await self._listener(), await self._listener()
        wanted = [
            ("their sender", sources[0], set[bytes]()),
            ("their second sender", sources[1], set()),
            ("a peer without a filter", await self._peer(), set()),
            ("a filter for tomorrow", await self._listener(now_s + DAY_S, DAY_S), set()),
            ("an empty filter", await self._listener(now_s + 5, 0), set()),
            ("a filter for one second", await self._listener(now_s, 1), first),
            ("a filter from a minute later on", await self._listener(now_s + 60, DAY_S), first | second),
        ]
        for source in sources:
            source.send(*messages)
        await asyncio.sleep(2 * RELAY_S)
        wanted += [
            ("a later filter for the first second", await self._listener(now_s, 1), first),
            ("a later filter for the next second", await self._listener(now_s + 1, 1), second),
        ]
        for what, peer, due in wanted:
            got = [raw for raw in peer.inbox if raw in messages]
            expect(
                sorted(got) == sorted(due),
                f"{what} got {len(got)} messages of a channel, and not its {len(due)}",
            )

    async def _queries(self) -> None:
        now_s = self._now_s
        channel = await self._announced(now_s)
        messages, height = channel.messages(now_s), channel.short_channel_id >> 40
        for bit, raw in enumerate(messages):
            expect(await self._served(channel, 1 << bit) == [raw], f"answers query flag {bit} wrongly")
        timestamps = bolt7.EncodedArray(0, now_s.to_bytes(4) + (now_s + 1).to_bytes(4))
        checksums = checksum(messages[1]) + checksum(messages[2])
        for first, option, reply in (
            (height, 1, bolt7.ReplyChannelRange(CHAIN, height, 1, 1, encoded_ids(channel), timestamps)),
            (height, 2, bolt7.ReplyChannelRange(CHAIN, height, 1, 1, encoded_ids(channel), None, checksums)),
            (height - 1, None, bolt7.ReplyChannelRange(CHAIN, height - 1, 1, 1, encoded_ids())),
            (height + 1, None, bolt7.ReplyChannelRange(CHAIN, height + 1, 1, 1, encoded_ids())),
        ):
            peer = await self._answers(bolt7.QueryChannelRange(CHAIN, first, 1, option))
            is_right = peer.all_of(bolt7.ReplyChannelRange) == [reply]
            expect(
                is_right, f"a wrong reply for block {first} with option {option}; a channel is in {height}"
            )

    async def _sync(self) -> None:
        """The peer lists a newer update in each direction and an unknown channel, in three replies."""
        now_s = self._now_s
        channels = [await self._announced(now_s), await self._announced(now_s), await self._funded()]
        peer = await self._peer(answers_queries=True)
        asked = [
            (each.first_blocknum, each.number_of_blocks) for each in peer.all_of(bolt7.QueryChannelRange)
        ]
        expect(asked == [(0, ALL)], f"asks a new peer for the ranges {asked}")
        bounds = [0, *(channel.short_channel_id >> 40 for channel in channels[1:]), ALL]
        for n, channel in enumerate(channels):
            times = bolt7.EncodedArray(
                0, b"".join((now_s + side + (side == n)).to_bytes(4) for side in (0, 1))
            )
            blocks, is_last = bounds[n + 1] - bounds[n], int(channel is channels[-1])
            peer.send(
                bolt7.ReplyChannelRange(
                    CHAIN, bounds[n], blocks, is_last, encoded_ids(channel), times, bytes(8)
                )
            )
        await asyncio.sleep(ANSWER_S)
        query = bolt7.QueryShortChannelIds(
            CHAIN, encoded_ids(*channels), bolt7.EncodedArray(0, bytes((2, 4, 31)))
        )
        expect(peer.all_of(bolt7.QueryShortChannelIds) == [query], "does not query exactly what it lacks")
        peer.send(*channels[-1].messages(now_s), bolt7.ReplyShortChannelIdsEnd(CHAIN, 1))
        await asyncio.sleep(RELAY_S)
        filters = peer.all_of(bolt7.GossipTimestampFilter)
        is_open = any(0 <= now_s - each.first_timestamp < each.timestamp_range - DAY_S for each in filters)
        expect(is_open, "does not ask for new gossip after a sync")
        peer.connection.abort()

    async def _unanswered_sync(self) -> None:
        peer = await self._peer(answers_queries=True)
        await self._skip(SYNC_TIMEOUT_S)
        is_asked = bolt7.GossipTimestampFilter(CHAIN, 0, ALL) in peer.all_of(bolt7.GossipTimestampFilter)
        expect(is_asked, "does not ask a peer that answers no query for all its gossip")
        peer.connection.abort()

    async def _own_update(self, peer: GossipPeer) -> bolt7.ChannelUpdate:
        """The last that this peer has got for the payee's channel."""
        block, index, output = map(int, (await self._channel(self._payee))["short_channel_id"].split("x"))
        wanted = block << 40 | index << 16 | output, int(self._stage.hub_id > self._payee.node_id)
        updates = [
            u for u in peer.all_of(bolt7.ChannelUpdate) if (u.short_channel_id, u.channel_flags & 1) == wanted
        ]
        expect(updates, "has not sent its own channel_update")
        return updates[-1]

    async def _own_updates(self) -> None:
        unfiltered, payee_id = await self._peer(), self._payee.node_id
        policy = {
            name: value + 1
            for name, value in (await self._policy()).items()
            if name in ("base_msat", "cltv_delta")
        }
        policy |= {"htlc_minimum_msat": 1_001, "htlc_maximum_msat": 1_000_000}
        for ppm in (9_001, 9_002):  # within one second
            await self._hub.call("setfees", node_id=payee_id, ppm=ppm, **policy)
        await asyncio.sleep(RELAY_S)
        announced = policy_of(encode(await self._own_update(unfiltered)))
        expect(announced == policy | {"ppm": ppm}, f"announces {announced} after `setfees`")
        await self._hub.call("setfees", node_id=payee_id, reset=True)
        await self._payee.call("fall_silent")
        await asyncio.sleep(ANSWER_S)
        await self._skip(GONE_S)
        await asyncio.sleep(RENEWAL_S)
        update = await self._own_update(listener := await self._listener())
        expect(update.channel_flags & DISABLE, "has not disabled a channel whose peer is gone")
        await self._reconnect(self._payee)
        await at_rest(self._context)
        await asyncio.sleep(RELAY_S)
        update = await self._own_update(listener)
        expect(not update.channel_flags & DISABLE, "has not enabled a channel whose peer is back")
        await self._skip(STALE_S // 2 + MARGIN_S)
        await asyncio.sleep(RENEWAL_S)
        age_s = self._now_s - (await self._own_update(await self._listener())).timestamp
        expect(age_s < DAY_S, "has not renewed a channel_update that is a week old")

    async def _stale_channel(self) -> None:
        """The older of its two updates counts."""
        channels, old_s = [await self._funded(), await self._funded()], self._now_s - STALE_S + MARGIN_S
        for side, channel in enumerate(channels):
            await self._peer(
                channel.announcement(), channel.update(side, old_s), channel.update(1 - side, self._now_s)
            )
        for count in (3, 0):
            await self._mine(1)
            for channel in channels:
                served, age_s = len(await self._served(channel)), self._now_s - old_s
                expect(
                    served == count, f"serves {served} messages of a channel whose update is {age_s} s old"
                )
            if count:
                await self._skip(2 * MARGIN_S)
                await asyncio.sleep(RENEWAL_S)

    async def _revived_channel(self) -> None:
        """Others may have pruned it, and would ignore an update without the announcement."""
        channel = await self._announced(self._now_s - STALE_S + MARGIN_S)
        listener = await self._listener(self._now_s, DAY_S)
        await self._peer(channel.update(0, self._now_s), channel.update(1, self._now_s))
        await asyncio.sleep(RELAY_S)
        expect(channel.announcement() in listener.inbox, "does not announce a revived channel again")

    async def _spent_channel(self) -> None:
        now_s = self._now_s
        channel = await self._announced(now_s)
        await self._spend(channel)
        await self._mine(1)
        await self._ignores(channel, {"an update of a spent channel": channel.update(0, now_s + 5)})
        await self._is_withheld(channel)
        await self._chain.reorg(1, empty=True)
        await self._height()
        await asyncio.sleep(RELAY_S)
        expect(
            await self._served(channel) == channel.messages(now_s), "lacks a channel whose spend was undone"
        )
        with self._host.backends_down():
            await self._chain.mine(1)
        await at_rest(self._context)
        await asyncio.sleep(RELAY_S)
        await self._is_withheld(channel)
        counts = []
        for blocks in (FORGET_BLOCKS - 2, 1):
            await self._mine(blocks)
            counts.append((await self._hub.call("getinfo"))["graph"]["channels"])
        expect(counts[1] < counts[0], f"does not forget a spent channel at depth {FORGET_BLOCKS}")

    async def _is_withheld(self, channel: ThirdPartyChannel) -> None:
        listed = await self._answers(bolt7.QueryChannelRange(CHAIN, channel.short_channel_id >> 40, 1))
        heard = (*listed.inbox, *(await self._listener()).inbox, *await self._served(channel))
        expect(
            not any(channel.short_channel_id.to_bytes(8) in raw for raw in heard), "serves a spent channel"
        )
