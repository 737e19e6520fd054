"""Edge cases of sweeps: three channels close at once, and blocks stay empty until their deadlines are near.

The hub closes one, its peer the second, and the third is breached. The case finds the hub's outputs by their amounts,
and after each step requires a sweep of each in the mempool, at the feerate of the manual.
"""

import asyncio
from collections.abc import Iterator, Sequence
from decimal import Decimal

from msgspec import Struct

from lnsim.chain.chain_control import ESTIMATE_TARGETS
from lnsim.chain.model import COIN
from lnsim.run.checks import deadlines
from lnsim.run.workloads.edge_cases.deadlines import ACT_S, HELD_BLOCKS, HeldHtlcCases
from lnsim.run.workloads.edge_cases.expected_claims import TOLERANCE, ExpectedClaim
from lnsim.run.workloads.edge_cases.suite import Case, View, expect, hashed, settled
from lnsim.scenario.stage import PeerNode
from lnsim.scenario.workloads import HUB
from node.bitcoin.transaction import parse, txid_of
from node.config.model import ChannelConfig

ESTIMATES_PER_KW = {2: 7_000, 6: 5_500, 12: 4_500, 24: 3_500, 144: 1_700}  # by confirmation target
RISE = 2  # of all estimates, which takes the slowest above its cap
BUMPED_PER_KW = 9_000
STUCK_FAILURE_BLOCKS = 3
ANCHOR_SAT = 330
RIVAL_BLOCKS = 12  # from the stuck forwards' failure until the peers can spend the other outputs
OUTAGE_S, RETRY_S = 4.5, 11.0  # the hub tries again within 5, 10 and 20 s of a block


class ForceClose(Struct, kw_only=True):
    """A channel with an HTLC of each kind. Mutable."""

    peer: PeerNode
    is_ours: bool
    amounts_sat: dict[str, int]  # by the kind of HTLC
    expiries: dict[str, int]
    payments: dict[str, asyncio.Task[View]] = {}
    preimages: dict[str, str] = {}
    channel: View = {}
    tx: bytes = b""


class SweepCases(HeldHtlcCases):
    """It costs three peers their channels."""

    _claims: list[ExpectedClaim]
    _estimates: dict[int, int]

    def cases(self) -> Sequence[Case]:
        return (self._three_closes,)

    async def _three_closes(self) -> None:
        peers = [each for each in self._context.whole(self._spec.group) if each is not self._payer][:3]
        expiry = await self._height() + HELD_BLOCKS
        breach = await self._revoked(peers[2], expiry)
        closes = [await self._with_htlcs(peer, expiry, is_ours=peer is peers[0]) for peer in peers[:2]]
        for peer in peers:
            await peer.call("fall_silent")
        self._set_estimates(1)
        await self._confirm(closes, peers[2], breach)
        await self._late_preimages(closes)
        steps = [self._restart_keeps_sweeps, self._eviction, self._failed_broadcasts, self._fees_rise]
        for step in self._draw.sample(steps, len(steps)):
            await step()
        for height in sorted({claim.from_height - 1 for claim in self._claims}):
            if await self._chain.height() < height < expiry + HELD_BLOCKS // 2:
                await self._pass_over(height)
        await self._cheaters_timeout(bytes.fromhex(breach["htlc_timeout"]))
        await self._bump(closes[1])
        await self._near_deadlines(closes, expiry + deadlines.MIN_DELTA_BLOCKS)
        if closes[0].channel["type"] != "static_remotekey":  # whose HTLC transactions have a fixed fee
            await self._rival_spends()
        await self._reorg()
        await self._second_stage()
        for peer in peers:
            await peer.call("speak_again")

    # before the closes

    async def _revoked(self, peer: PeerNode, expiry: int) -> View:
        """A commitment with an HTLC in each direction."""
        _, offered = await self._held(peer.name, 1_000 * self._draw.randint(30_000, 60_000), expiry)
        _, received = await self._held(HUB, 1_000 * self._draw.randint(60_000, 90_000), expiry, peer)
        await peer.call("remember")
        (timeout,) = await peer.call("htlc_timeouts")
        for node, preimage in ((peer, offered), (self._hub, received)):
            await node.call("cancel", payment_hash=hashed(preimage))
            await asyncio.sleep(ACT_S / 3)
        breach: View = await peer.call(
            "revoked", channel_id=(await self._channel(peer))["channel_id"], funding_txid=""
        )
        return breach | {"htlc_timeout": timeout}

    async def _with_htlcs(self, peer: PeerNode, expiry: int, *, is_ours: bool) -> ForceClose:
        late = expiry + deadlines.MIN_DELTA_BLOCKS + 4
        expiries = {"forward": expiry, "claimed": expiry, "incoming": late, "settled late": late, "own": 0}
        amounts_sat = dict(
            zip(expiries, self._draw.sample(range(50_000, 90_000), len(expiries)), strict=True)
        )
        close = ForceClose(peer=peer, is_ours=is_ours, amounts_sat=amounts_sat, expiries=expiries)
        own = await peer.call(
            "invoice",
            amount_msat=1_000 * amounts_sat["own"],
            hold=True,
            min_final_cltv_expiry_delta=HELD_BLOCKS,
        )
        self._ledger.unknown(HUB)
        await self._hub.call("startpayment", bolt11=own["bolt11"])
        for kind in ("forward", "claimed", "incoming", "settled late"):
            payer, payee = (peer, HUB) if expiries[kind] == late else (self._payer, peer.name)
            held = await self._held(payee, 1_000 * amounts_sat[kind], expiries[kind], payer)
            close.payments[kind], close.preimages[kind] = held
        htlcs = (await peer.call("received", payment_hash=own["payment_hash"]))["htlcs"]
        expect(htlcs, "has not sent a valid payment")
        expiries["own"], close.channel = htlcs[0]["cltv_expiry"], await self._channel(peer)
        return close

    def _set_estimates(self, factor: int) -> None:
        self._estimates = {target: factor * per_kw for target, per_kw in ESTIMATES_PER_KW.items()}
        for target in ESTIMATE_TARGETS:
            per_kw = self._estimates[max(known for known in self._estimates if known <= max(2, target))]
            self._host.rpc(None, "setfeeestimate", target, f"{Decimal(4 * per_kw) / COIN:.8f}")

    # the commitments

    async def _confirm(self, closes: Sequence[ForceClose], cheater: PeerNode, breach: View) -> None:
        for close in closes:
            await self._publish(close)
        height, balance_msat = await self._chain.mine(1), (await self._channel(cheater))["local_msat"]
        await self._chain.mine_only([breach["tx"]])
        self._ledger.cheated(cheater.name, breach["channel_id"], breach["stake_msat"], breach["txid"])
        self._claims = [claim for close in closes for claim in self._claims_of(close, height)]
        tx, deadline = bytes.fromhex(breach["tx"]), await self._penalty_deadline()
        self._claims.append(balance := _claim("its balance after a breach", tx, balance_msat // 1_000))
        for output in parse(tx).outputs:
            if ANCHOR_SAT < output.sat != balance.sat:
                self._claims.append(penalty := _claim("a revoked output", tx, output.sat))
                penalty.deadline_height = deadline
        await self._check("after the closes")

    async def _penalty_deadline(self) -> int:
        """For an output in the last block."""
        delay = _delay(self._stage.scenario.topology.cluster.channels)
        return await self._chain.height() + delay - deadlines.REORG_BLOCKS

    async def _publish(self, close: ForceClose) -> None:
        channel_id = close.channel["channel_id"]
        self._ledger.force_closed(close.peer.name, channel_id)
        await self._hub.call("settle", preimage=close.preimages["incoming"])
        await (self._hub if close.is_ours else close.peer).call("forceclose", channel_id=channel_id)
        await asyncio.sleep(ACT_S)
        funding_txid, _, index = close.channel["funding_outpoint"].partition(":")
        txid = self._spender((bytes.fromhex(funding_txid)[::-1], int(index)))
        expect(txid, "the mempool lacks a commitment after `forceclose`")
        close.tx = bytes.fromhex(await self._chain.transaction(txid))
        if close.channel["type"] != "static_remotekey":
            children = (self._spender((txid_of(close.tx), n)) for n in range(len(parse(close.tx).outputs)))
            fees_sat, weights = zip(*map(self._fee_and_weight, {txid, *filter(None, children)}), strict=True)
            paid_per_kw = 1_000 * sum(fees_sat) // sum(weights)
            is_enough = paid_per_kw * TOLERANCE >= self._estimates[24]
            expect(is_enough, f"a commitment with HTLCs pays {paid_per_kw} sat/kw with its children")

    @property
    def _own_delay(self) -> int:
        topology = self._stage.scenario.topology
        return _delay(topology.cluster.channels | topology.peers[self._spec.group].channel_config)

    def _claims_of(self, close: ForceClose, height: int) -> Iterator[ExpectedClaim]:
        balance = _claim("its balance", close.tx, close.channel["local_msat"] // 1_000)
        balance.from_height = height + self._own_delay * close.is_ours
        # the CPFP child of the peer's zero-fee commitment may have spent it
        if self._host.rpc(None, "gettxout", balance.outpoint[0][::-1].hex(), balance.outpoint[1], False):
            yield balance
        yield from (_htlc_claim(close, kind) for kind in ("forward", "incoming", "own"))

    # the steps

    async def _late_preimages(self, closes: Sequence[ForceClose]) -> None:
        """Neither waits for a block."""
        for close in closes:
            await self._hub.call("settle", preimage=close.preimages["settled late"])
            self._claims.append(_htlc_claim(close, "settled late"))
        await self._check("after a late `settle`")
        for close in closes:
            await close.peer.call("settle", preimage=close.preimages["claimed"])
            settled(
                await self._ended(close.payments["claimed"], "does not pass on a preimage from the mempool")
            )

    async def _restart_keeps_sweeps(self) -> None:
        before = [claim.txid for claim in self._claims]
        await self._kill()
        await self._pass_over(await self._chain.height() + 1)
        expect(
            before == [claim.txid for claim in self._claims], "replaces a sweep needlessly after a restart"
        )

    async def _eviction(self) -> None:
        self._host.clear_mempool()
        await self._chain.mine_only([])
        await self._check("after an eviction")

    async def _failed_broadcasts(self) -> None:
        with self._host.rpc_errors(1.0, ("sendrawtransaction", "submitpackage")):
            self._host.clear_mempool()
            await self._chain.mine_only([])
            await asyncio.sleep(OUTAGE_S)
        await asyncio.sleep(RETRY_S)
        await self._check("after bitcoind has failed its broadcasts")

    async def _fees_rise(self) -> None:
        """Bitcoind fails the first replacements, so the hub has to try again before the next block."""
        self._set_estimates(RISE)
        with self._host.rpc_errors(1.0, ("sendrawtransaction", "submitpackage")):
            await self._chain.mine_only([])
            await asyncio.sleep(OUTAGE_S)
        await asyncio.sleep(RETRY_S)
        await self._check("after the estimates have risen")

    async def _cheaters_timeout(self, tx: bytes) -> None:
        await self._chain.mine_only([tx.hex()])
        self._claims = [claim for claim in self._claims if claim.outpoint != parse(tx).inputs[0].outpoint]
        self._claims.append(penalty := _claim("a revoked HTLC transaction's output", tx, 0))
        penalty.deadline_height = await self._penalty_deadline()
        await self._check("after the cheater's HTLC-timeout")

    async def _bump(self, close: ForceClose) -> None:
        await self._hub.call("bump", channel_id=close.channel["channel_id"], feerate_per_kw=BUMPED_PER_KW)
        sweeps = {claim.txid for claim in self._claims if claim.outpoint[0] == txid_of(close.tx)}
        for claim in self._claims:
            claim.least_per_kw = BUMPED_PER_KW if claim.txid in sweeps else 0
        await self._check("after `bump`")
        spender = self._spender(_htlc_claim(close, "claimed").outpoint)
        expect(not self._host.was_sent(spender), "outbids a claim whose preimage has settled upstream")

    async def _near_deadlines(self, closes: Sequence[ForceClose], upstream_expiry: int) -> None:
        for blocks in (self._draw.randint(14, 24), self._draw.randint(9, 12), 4, STUCK_FAILURE_BLOCKS):
            await self._pass_over(upstream_expiry - blocks)
            for close in closes:
                is_failed = close.payments["forward"].done()
                told = f"a stuck forward is {'failed' if is_failed else 'pending'} {blocks} blocks before its expiry"
                expect(is_failed == (blocks == STUCK_FAILURE_BLOCKS), told)

    async def _rival_spends(self) -> None:
        """The peers get their spends in first. It has to outbid their timeouts, and the cheater."""
        with self._host.backends_down():
            self._host.clear_mempool()
            for _ in range(RIVAL_BLOCKS):
                await self._chain.mine_only([])
            await asyncio.sleep(ACT_S)
        await self._check("against the peer's spend", checks_fees=False)

    async def _reorg(self) -> None:
        await self._mine_to(await self._chain.height() + 1)
        await self._chain.reorg(1, empty=True)
        self._host.clear_mempool()
        await self._check("after a reorg and an eviction", checks_fees=False)

    async def _second_stage(self) -> None:
        presigned, self._claims = [claim for claim in self._claims if claim.is_presigned], []
        for claim in presigned:
            tx = bytes.fromhex(await self._chain.transaction(claim.txid))
            index = [each.outpoint for each in parse(tx).inputs].index(claim.outpoint)
            self._claims.append(_claim("an HTLC transaction's output", tx, parse(tx).outputs[index].sat))
        await self._pass_over(await self._mine(1) + self._own_delay - 1)
        expect(len({claim.txid for claim in self._claims}) == 1, "does not batch outputs without a deadline")

    # the check

    async def _pass_over(self, height: int) -> None:
        for _ in range(height - await self._chain.height()):
            await self._chain.mine_only([])
        await self._check("while blocks are full")

    async def _check(self, when: str, *, checks_fees: bool = True) -> None:
        height = await self._height()
        await asyncio.sleep(ACT_S)
        for claim in (each for each in self._claims if each.from_height <= height + 1):
            what = f"{claim.what} of {claim.sat:,} sat at block {height}, {when}"
            txid = self._spender(claim.outpoint)
            expect(txid and self._host.was_sent(txid), f"does not sweep {what}")
            fee_sat, weight = self._fee_and_weight(txid)
            inputs = parse(bytes.fromhex(await self._chain.transaction(txid))).inputs
            paid_per_kw, (least, most) = (
                1_000 * fee_sat / weight,
                claim.feerate_range(height, weight, self._estimates),
            )
            if checks_fees and not (claim.is_presigned and len(inputs) == 1):
                # what the wallet pays may be for a batch, for its ancestors, or for what it replaces
                is_right = least <= paid_per_kw and (claim.is_presigned or paid_per_kw <= most)
                expect(
                    is_right, f"pays {paid_per_kw:,.0f} sat/kw, not {least:,.0f} to {most:,.0f}, for {what}"
                )
            claim.txid, claim.paid_height = txid, height
            claim.paid_per_kw = 0.0 if claim.is_presigned else paid_per_kw


def _delay(settings: View) -> int:
    return int(settings.get("to_self_delay", ChannelConfig().to_self_delay))


def _claim(what: str, tx: bytes, near_sat: int) -> ExpectedClaim:
    index, output = min(enumerate(parse(tx).outputs), key=lambda each: abs(each[1].sat - near_sat))
    return ExpectedClaim(what=what, outpoint=(txid_of(tx), index), sat=output.sat)


def _htlc_claim(close: ForceClose, kind: str) -> ExpectedClaim:
    whose, expiry = "its own" if close.is_ours else "the peer's", close.expiries[kind]
    claim = _claim(f"an HTLC ({kind}) on {whose} commitment", close.tx, close.amounts_sat[kind])
    claim.is_htlc, claim.is_presigned = True, close.is_ours
    if kind in ("forward", "own"):
        claim.from_height = expiry + 1
    if kind != "own":
        claim.deadline_height = (
            expiry + deadlines.MIN_DELTA_BLOCKS * (kind == "forward") - deadlines.REORG_BLOCKS
        )
    return claim
