"""Edge cases of the tower: a client of the case's own speaks wtwire to it, and its penalties are read from the mempool."""

import asyncio
from collections.abc import Sequence
from contextlib import closing
from typing import NamedTuple

from msgspec.structs import replace

from lnsim.run.host import PUBLIC_TOWER_STATES
from lnsim.run.workloads.edge_cases.gossip_peer import CHAIN
from lnsim.run.workloads.edge_cases.suite import Case, EdgeCaseSuite, EdgeCaseViolation, Outpoint, expect
from node.bitcoin import justice
from node.bitcoin.scripts import to_local
from node.bitcoin.transaction import Transaction, TxIn, TxOut, sighash, txid_of
from node.crypto.hashes import sha256
from node.crypto.keys import public_key, sign
from node.errors import MalformedMessage
from node.peer.handshake import HandshakeInitiator
from node.runtime.tower_stream import TowerStream
from node.wire import wtwire
from node.wire.codec import WireStruct
from node.wire.wtwire import (
    CreateSession,
    CreateSessionReply,
    DeleteSession,
    DeleteSessionReply,
    StateUpdate,
    StateUpdateReply,
)

# The figures of LND's wtwire and wtpolicy.
OK, PERMANENT_FAILURE, ALREADY_EXISTS, MAX_UPDATES_EXCEEDED, OUT_OF_ORDER, NOT_FOUND = 0, 50, 60, 71, 72, 80
REJECT_MAX_UPDATES, REJECT_REWARD_RATE, REJECT_SWEEP_FEERATE, REJECT_BLOB_TYPE = 61, 62, 63, 64
TEMPORARY_FAILURE = 40
ANCHOR_BLOB, MIN_FEERATE_PER_KW = 6, 1_000
JUSTICE_WEIGHT = 487  # with to_local as its only input, to P2WPKH

SESSION = CreateSession(ANCHOR_BLOB, 3, 0, 0, MIN_FEERATE_PER_KW)
BALANCE_SAT, DELAY_BLOCKS = 40_000, 144
POLL_S, RESTART_S, REBROADCAST_S = 0.5, 3.0, 60.0


class Breach(NamedTuple):
    """A transaction with a to_local output, which is all that a tower needs of a commitment."""

    tx: str
    outpoint: Outpoint
    penalty_txid: str  # of the kit with the highest feerate


class TowerServerCases(EdgeCaseSuite):
    _is_public = False  # which of its ports is used

    def cases(self) -> Sequence[Case]:
        return (
            self._session_rules,
            self._penalty_is_repeated,
            self._breach_in_downtime,
            self._breach_in_reorg,
            self._public_port,
        )

    async def _ask(self, secret: bytes, *exchanges: tuple[WireStruct, WireStruct]) -> None:
        """Send the requests at once on one connection, and compare the replies."""
        key, _, address = self._host.tower_address(is_public=self._is_public).partition("@")
        stream = TowerStream(
            HandshakeInitiator(secret, self._draw.randbytes(32), bytes.fromhex(key)), RESTART_S
        )
        try:
            with closing(stream):
                await self._runtime.connect(address, lambda: stream)
                await stream.send(
                    [wtwire.init(CHAIN, is_tower=False), *(request for request, _ in exchanges)]
                )
                await stream.receive(wtwire.TowerInit)
                for _, due in exchanges:
                    reply = await stream.receive(WireStruct)
                    expect(reply == due, f"its tower replies {reply} instead of {due}")
        except (OSError, MalformedMessage) as error:
            raise EdgeCaseViolation(f"its tower does not reply: {error}") from error

    async def _restart_tower(self) -> None:
        self._host.kill_tower(0.0)
        await asyncio.sleep(RESTART_S)

    async def _session_rules(self) -> None:
        secret = self._draw.randbytes(32)
        states = {n: StateUpdate(n, 0, 0, bytes(16), bytes(justice.BLOB_SIZE)) for n in range(1, 5)}
        exchange: tuple[WireStruct, WireStruct]
        for exchange in (
            (states[1], StateUpdateReply(PERMANENT_FAILURE)),
            (replace(SESSION, blob_type=3), CreateSessionReply(REJECT_BLOB_TYPE)),
            (replace(SESSION, reward_rate=1), CreateSessionReply(REJECT_REWARD_RATE)),
            (replace(SESSION, max_updates=0), CreateSessionReply(REJECT_MAX_UPDATES)),
            (
                replace(SESSION, feerate_per_kw=MIN_FEERATE_PER_KW - 1),
                CreateSessionReply(REJECT_SWEEP_FEERATE),
            ),
            (replace(SESSION, max_updates=1), CreateSessionReply(OK)),
            (SESSION, CreateSessionReply(OK)),
            (states[2], StateUpdateReply(OUT_OF_ORDER)),
            (replace(states[1], blob=b"short"), StateUpdateReply(PERMANENT_FAILURE)),
            (replace(states[1], last_applied=1), StateUpdateReply(PERMANENT_FAILURE)),
        ):
            await self._ask(secret, exchange)
        await self._ask(secret, *((states[n], StateUpdateReply(OK, n)) for n in (1, 2)))
        await self._ask(secret, (SESSION, CreateSessionReply(ALREADY_EXISTS, 2)))
        await self._restart_tower()
        for exchange in (
            (SESSION, CreateSessionReply(ALREADY_EXISTS, 2)),
            (states[1], StateUpdateReply(OUT_OF_ORDER, 2)),
            (states[2], StateUpdateReply(OK, 2)),
            (states[3], StateUpdateReply(OK, 3)),
            (states[4], StateUpdateReply(MAX_UPDATES_EXCEEDED, 3)),
            (DeleteSession(), DeleteSessionReply(OK)),
            (DeleteSession(), DeleteSessionReply(NOT_FOUND)),
        ):
            await self._ask(secret, exchange)

    async def _backed_up(self) -> Breach:
        """Its best kit lies behind an invalid one, among cheaper ones, and between two sessions that are deleted."""
        revocation, delayed, sweep = (
            self._draw.randbytes(32),
            public_key(self._draw.randbytes(32)),
            self._refund_script(),
        )
        script = to_local(public_key(revocation), DELAY_BLOCKS, delayed)
        raw, (txid, index) = self._payment_to(script, BALANCE_SAT)
        secrets, penalties = {}, {}
        for feerate_per_kw in (1_000, 5_000, 3_333, 6_000, 2_000):
            output = TxOut(BALANCE_SAT - feerate_per_kw * JUSTICE_WEIGHT // 1_000, sweep)
            tx = penalties[feerate_per_kw] = Transaction(2, (TxIn(txid, index, 0),), (output,), 0).serialize()
            signature = sign(revocation, sighash(tx, 0, script, BALANCE_SAT))
            kit = justice.JusticeKit(sweep, public_key(revocation), delayed, DELAY_BLOCKS, signature)
            blobs = bytes(justice.BLOB_SIZE), justice.encrypt(kit, txid, self._draw.randbytes(24))
            secret = secrets[feerate_per_kw] = self._draw.randbytes(32)
            await self._ask(secret, (replace(SESSION, feerate_per_kw=feerate_per_kw), CreateSessionReply(OK)))
            states = (StateUpdate(n, 0, 0, sha256(txid)[:16], blob) for n, blob in enumerate(blobs, 1))
            await self._ask(secret, *((state, StateUpdateReply(OK, state.sequence)) for state in states))
        for feerate_per_kw in (5_000, 6_000):
            await self._ask(secrets[feerate_per_kw], (DeleteSession(), DeleteSessionReply(OK)))
        return Breach(raw, (txid, index), txid_of(penalties[3_333])[::-1].hex())

    async def _is_punished(self, breach: Breach, when: str) -> None:
        await asyncio.sleep(POLL_S)
        is_sent = self._spender(breach.outpoint) == breach.penalty_txid
        expect(is_sent, f"the mempool lacks its tower's best penalty {when}")

    async def _penalty_is_repeated(self) -> None:
        breach = await self._backed_up()
        await self._chain.mine_only([breach.tx])
        await self._is_punished(breach, "after the breach")
        self._host.clear_mempool()
        await self._restart_tower()
        await self._is_punished(breach, "after an eviction and a restart")
        self._host.clear_mempool()
        await self._chain.mine_only([])
        await self._is_punished(breach, "after an eviction and a block")
        self._host.clear_mempool()
        await self._skip(REBROADCAST_S)
        await self._is_punished(breach, "a minute after an eviction")
        for _ in range(2):
            await self._mine(1)
            await asyncio.sleep(POLL_S)
        await self._chain.reorg(2, empty=True)
        self._host.clear_mempool()
        await self._is_punished(breach, "after a reorg and an eviction")
        await self._mine(1)

    async def _breach_in_downtime(self) -> None:
        breach = await self._backed_up()
        await asyncio.sleep(POLL_S)
        await self._chain.mine_only([breach.tx])
        await self._chain.mine(2)
        await self._restart_tower()
        await self._is_punished(breach, "for a breach while it was down")
        await self._mine(1)

    async def _public_port(self) -> None:
        """Its limit outlasts a restart, and a deleted session makes room."""
        self._is_public, first, second = True, self._draw.randbytes(32), self._draw.randbytes(32)
        await self._ask(first, (replace(SESSION, max_updates=PUBLIC_TOWER_STATES), CreateSessionReply(OK)))
        await self._restart_tower()
        await self._ask(second, (replace(SESSION, max_updates=1), CreateSessionReply(TEMPORARY_FAILURE)))
        await self._ask(first, (DeleteSession(), DeleteSessionReply(OK)))
        breach, self._is_public = await self._backed_up(), False
        await self._chain.mine_only([breach.tx])
        await self._is_punished(breach, "for a public client")
        await self._mine(1)

    async def _breach_in_reorg(self) -> None:
        """It is in the first block of the new branch, which ends at a height that the tower has checked."""
        await self._mine(1)
        breach, depth = await self._backed_up(), self._draw.randint(2, 3)
        height = await self._mine(depth)
        await asyncio.sleep(POLL_S)
        self._host.rpc(None, "invalidateblock", self._host.rpc(None, "getblockhash", height - depth + 1))
        await self._chain.mine_only([breach.tx])
        await self._chain.mine(depth - 1)
        await self._is_punished(breach, "for a breach that came with a reorg")
        await self._mine(1)
