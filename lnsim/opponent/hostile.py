"""Plays the hostile steps of a plan: any message at any time, and exchanges that are falsified or abandoned."""

import asyncio
import random
from collections.abc import Callable, Hashable, Sequence
from typing import TypeVar, assert_never

from msgspec.structs import astuple, replace

from lnsim.opponent.chain import WatchedChain
from lnsim.opponent.link import OpponentLink
from lnsim.opponent.lsp_client import JIT_EXCHANGE, JIT_PAYMENT_SAT, PREPAID_EXCHANGE, LspClient
from lnsim.opponent.messages import (
    CHANNEL_ID,
    MESSAGE,
    OUTPOINT,
    PAYMENT_HASH,
    SHORT_CHANNEL_ID,
    MessageGenerator,
    SeenValues,
)
from lnsim.opponent.peer import OpponentPeer
from lnsim.opponent.plan import CAPACITY_SAT, FILLER_EXPIRY_BLOCK, HostileStep, RunPlan
from lnsim.opponent.spends import OPPONENT_SCRIPT, Spendable
from lnsim.opponent.tower_client import use_tower
from node.bitcoin.transaction import TxOut
from node.channel import events as ev
from node.channel.interactive.model import Contribution, WalletInput
from node.channel.model import SAT
from node.wire import bolt1, bolt2
from node.wire.bolt4 import HopPayload
from node.wire.codec import Message, Unknown

T = TypeVar("T")

QUIET_S = 0.11  # without a message, after which the node has said all; it takes a stranger's open every 0.1 s
TIMERS_S = 1.0  # for what the node does about a step at its next ticks
MAX_WAITS = 30
AFTER_FLOOD = 5  # the last exchanges of a bulk; the others only fill the queues of the node
REUSE_SHARE = 0.5  # of the ids in an exchange that is valid otherwise
REVOKED_HTLC_SAT = 5_000_000
DUAL_FEE_SAT = 10_000


class HostilePeers:
    def __init__(
        self,
        plan: RunPlan,
        chain: WatchedChain,
        links: Sequence[OpponentLink],
        peers: list[OpponentPeer],
        coin: Callable[[], Spendable],
        note: Callable[[str], None],
    ) -> None:
        """A channel that the node funds during a step is added to `peers`."""
        self._plan, self._chain, self._peers, self._coin, self._note = plan, chain, peers, coin, note
        self._chance = random.Random(f"opponent {plan.seed} messages")
        self.seen = SeenValues(self._chance)
        self._generator = MessageGenerator(self.seen, self._chance)
        self._lsp = LspClient(self.seen, self._chance)
        self.tower = ""  # its public key and address
        self._messages = 0
        self._reuse_share = 0.0
        for link in links if plan.hostile_steps else ():
            link.on_message = self._note_message

    async def play(self, step: HostileStep, link: OpponentLink) -> None:
        self.seen.is_hostile = True
        own = next((peer for peer in self._peers if peer.link is link and peer.commitments), None)
        for left in range(step.count, 0, -1):
            self._reuse_share = REUSE_SHARE if left <= AFTER_FLOOD else 0.0
            if not link.is_connected:
                await link.connect()
                await self.wait_for_quiet()
            await self._play_once(step, link, own)
        if self._chance.random() < REUSE_SHARE:  # any peer may return a backup, whoever was given it
            link.send(self._generator.draw(bolt1.PeerStorageRetrieval))
        await asyncio.sleep(TIMERS_S)
        await self.wait_for_quiet()
        self.seen.is_hostile = False

    async def leave_revoked_htlc(self, peer: OpponentPeer) -> None:
        """By one that the node fails. From then on the channel has rows that a penalty needs."""
        self._offer(peer, 1, REVOKED_HTLC_SAT)
        await self.wait_for_quiet()

    async def wait_for_quiet(self) -> None:
        for _ in range(MAX_WAITS):
            before = self._messages
            await asyncio.sleep(QUIET_S)
            if self._messages == before:
                return

    async def _play_once(self, step: HostileStep, link: OpponentLink, own: OpponentPeer | None) -> None:
        match step.kind:
            case "message" | "replay":
                link.send(self._message(step, own))
                await asyncio.sleep(self._chance.choice((0, QUIET_S / 4)))
            case "error":
                link.send(bolt1.Error(own.channel.channel_id if own else bolt1.ALL_CHANNELS, b"goodbye"))
            case "open":
                await self._open(step, link)
            case "tower":
                txids = [c.txid for peer in self._peers for c in peer.commitments.values() if c.is_opponents]
                for reply in await use_tower(link, self.tower, txids, self._generator, self._chance):
                    self._note(f"  tower: {reply}")
            case "order":
                await self._order(step, link)
            case "htlc" | "fee" | "splice" | "close" | "reestablish":
                if own is not None and own.is_usable:
                    await self._update(step, own)
            case _:
                assert_never(step.kind)

    def _message(self, step: HostileStep, own: OpponentPeer | None) -> Message:
        message: Message | None = self.seen.pick(MESSAGE) if step.kind == "replay" else None
        if message is None:
            message = self._generator.draw(self._generator.any_type())
        elif step.is_mutated:
            message = self._generator.mutate(message)
        if own is not None and isinstance(message, bolt2.ChannelMessage) and self._chance.random() < 0.3:
            return replace(message, channel_id=own.channel.channel_id)
        return message

    # exchanges

    async def _open(self, step: HostileStep, link: OpponentLink) -> None:
        peer = self._new_peer(step, link, is_zero_conf=step.sender in self._plan.zero_conf_senders)
        temporary_id = self._reused(CHANNEL_ID, b"")
        peer.open(temporary_id, self._contribution() if link.features.dual_fund else None)
        await asyncio.sleep(QUIET_S)
        if step.messages > 1:
            peer.name_funding(self._reused(OUTPOINT, (self._chance.randbytes(32), 0)))
        if step.count == 1 or link.features.dual_fund:
            await self.wait_for_quiet()
        self._abandon(step, peer)
        link.listeners.remove(peer)

    async def _order(self, step: HostileStep, link: OpponentLink) -> None:
        """Order a channel. A JIT channel is then paid for over any other, and its open is abandoned."""
        former_alias = self._lsp.jit_alias
        for method in self._chance.choice((JIT_EXCHANGE, JIT_EXCHANGE, PREPAID_EXCHANGE)):
            link.send(self._lsp.request(method, is_mutated=step.is_mutated and self._chance.random() < 0.5))
            await asyncio.sleep(QUIET_S)
        payers = [peer for peer in self._peers if peer.commitments and peer.is_usable]
        is_early = step.stage == "funding"  # the plan's channels come first among the peers
        if self._lsp.jit_alias == former_alias or not payers or is_early or step.count > 1:
            return
        peer = self._new_peer(step, link, is_zero_conf=True)
        self._offer(self._chance.choice(payers), self._lsp.jit_alias, JIT_PAYMENT_SAT)
        await self.wait_for_quiet()
        if peer.has_channel:
            self._abandon(step, peer)
        if peer.commitments:
            self._peers.append(peer)
        else:
            link.listeners.remove(peer)

    async def _update(self, step: HostileStep, peer: OpponentPeer) -> None:
        chance = self._chance
        self._cut_short(step, peer)
        match step.kind:
            case "htlc":
                self._offer(peer, self.seen.pick(SHORT_CHANNEL_ID, 1), chance.choice((1, 400, 1_100)))
            case "fee":
                peer.do(ev.ProposeFeerate(chance.choice((253, 1_000, 10_000, 100_000))))
            case "splice":
                peer.splice_out(chance.choice((253, 2_500)))
            case "close":
                peer.shut_down()
            case _:
                peer.link.disconnect()
                await peer.connect()
        await self.wait_for_quiet()
        self._abandon(step, peer)

    def _new_peer(self, step: HostileStep, link: OpponentLink, *, is_zero_conf: bool) -> OpponentPeer:
        plan = replace(self._chance.choice(self._plan.channels), is_zero_conf=is_zero_conf)
        peer = OpponentPeer(link, plan, self._chain.height)
        peer.alias = self._reused(SHORT_CHANNEL_ID, peer.alias)
        self._cut_short(step, peer)
        return peer

    def _cut_short(self, step: HostileStep, peer: OpponentPeer) -> None:
        left = step.messages

        def tamper(message: Message) -> Message | None:
            nonlocal left
            left -= 1
            if left < 0:
                peer.is_silent = True
                return None
            return self._generator.mutate(message) if step.is_mutated and not left else message

        peer.tamper = tamper

    def _abandon(self, step: HostileStep, peer: OpponentPeer) -> None:
        peer.tamper = lambda message: message
        match step.ending:
            case "error":
                peer.link.send(bolt1.Error(peer.channel.channel_id, b"never mind"))
            case "tx_abort":
                peer.link.send(bolt2.TxAbort(peer.channel.channel_id, b"never mind"))
            case "disconnect":
                peer.link.disconnect()
                peer.resume()
            case "silence":
                pass
            case _:
                assert_never(step.ending)

    def _offer(self, peer: OpponentPeer, short_channel_id: int, sat: int) -> None:
        hop = HopPayload(
            amt_to_forward=sat * SAT,
            outgoing_cltv_value=self._chain.height + FILLER_EXPIRY_BLOCK,
            short_channel_id=short_channel_id,
        )
        payment_hash = self._chance.randbytes(32)
        if sat < JIT_PAYMENT_SAT:  # the check takes the largest HTLC with a forward's hash for that forward
            payment_hash = self._reused(PAYMENT_HASH, payment_hash)
        peer.offer(payment_hash, hop, self._plan.cltv_delta + 2)

    def _contribution(self) -> Contribution:
        """A UTXO of its own, and sometimes any other output of the run."""
        chain, outpoints = self._chain, [self._coin().outpoint]
        txid, index = self._reused(OUTPOINT, (b"", 0))
        if txid in chain.txs and index < len(chain.txs[txid].outputs):
            outpoints.append((txid, index))
        change_sat = sum(chain.output(outpoint).sat for outpoint in outpoints) - CAPACITY_SAT - DUAL_FEE_SAT
        inputs = tuple(WalletInput(chain.txs[txid].raw, index) for txid, index in outpoints)
        return Contribution(inputs, (TxOut(max(change_sat, DUAL_FEE_SAT), OPPONENT_SCRIPT),))

    def _reused(self, kind: Hashable, new: T) -> T:
        value: T = self.seen.pick(kind, new) if self._chance.random() < self._reuse_share else new
        return value

    def _note_message(self, message: Message | Unknown) -> None:
        self._messages += 1
        self.seen.note_message(message)
        self._lsp.note_message(message)
        if self.seen.is_hostile:
            values = (
                value[:4].hex() if isinstance(value, bytes) else value for value in astuple(message)[:4]
            )
            self._note(f"  wire: {type(message).__name__} {' '.join(map(str, values)):.80}")
