"""A peer that attacks HTLC timeouts on-chain with late preimages: by RBF, replacement cycling or pinning.

The forwarding node claims these HTLCs back once they have expired. Its timeout transaction can be outbid,
replaced by a transaction that is then evicted (replacement cycling), or kept out by a spend with a high
absolute fee and too low a feerate to be mined (pinning). Each attack pays off if the forwarder learns the
preimage too late to claim the HTLC upstream.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress

from msgspec import Struct
from msgspec.structs import replace

from node.backend.backend import Backend
from node.backend.chain.bitcoind.bitcoind_wallet import wallet_of
from node.backend.chain.bitcoind.chain_client import BitcoindRpcError, Outpoint, UnspentOutput, WalletCoin
from node.bitcoin.fees import script_dust_sat
from node.bitcoin.scripts import p2wsh
from node.bitcoin.transaction import (
    MAX_TRUC_WEIGHT,
    REPLACEABLE_SEQUENCE,
    TRUC_VERSION,
    Transaction,
    TxIn,
    TxOut,
    parse,
    txid_of,
)
from node.channel.model import Channel, FulfillResolution
from node.channel.onchain.claim_witness import signed
from node.channel.onchain.claims import ClaimableOutput, claims
from node.channel.onchain.spends import SETTLED_BLOCKS
from node.crypto.derivation import ChannelKeys
from node.crypto.hashes import sha256
from node.errors import Refused

VERSION = 2
LOOK_S = 0.02  # between mempool polls: faster than the other side reacts
GRIP_BLOCKS = 90  # after an HTLC's expiry: by then whoever forwarded it has claimed it upstream, or lost it
LEAST_FEE_SAT = 500
MAX_DOUBLINGS = 10  # of a fee, until the mempool has it
PIN_FEERATE_PER_KW = 300  # relayed, and in no block: topology.chain.min_feerate_per_kw is above it
PIN_SHARE = 1.2  # of the HTLCs' value: too much for the victim to replace
FAMILY = 24  # descendants that a mempool takes of one transaction
CLAIM_WEIGHT, COIN_WEIGHT, OUTPUT_WEIGHT = (
    720,
    440,
    124,
)  # of an HTLC's input and output; of a coin's, and the rest
MAX_FILLING = 3_000  # outputs: 400,000 weight are relayed


class HtlcAttack(Struct, frozen=True, forbid_unknown_fields=True):
    """`way` is one of `lnsim.scenario.workloads.CONTESTS`."""

    way: str
    preimages: tuple[str, ...]


class ContestedOutput(Struct, frozen=True):
    """An HTLC output that one of the preimages can spend."""

    channel: Channel  # as if it had been told the preimage
    keys: ChannelKeys
    claim: ClaimableOutput
    expiry_height: int


class HtlcAttacker:
    """The node that it acts for is honest, and does not know the preimages."""

    def __init__(self, backend: Backend, plan: HtlcAttack) -> None:
        self._backend = backend
        self._client = backend.client
        self._way = plan.way
        preimages = [bytes.fromhex(each) for each in plan.preimages]
        self._preimages = {sha256(preimage): preimage for preimage in preimages}
        self._pins: set[bytes] = set()  # txids
        self._last = b""  # txid of the claim that is meant to be mined
        self._script = b""
        self._fee_sat = LEAST_FEE_SAT
        self._known: list[ContestedOutput] = []

    async def run(self) -> int:
        """Attack until every HTLC is spent. Returns how often another claim was replaced or kept out."""
        moves, seen_height = 0, self._height
        while self._may_come() or self._height < seen_height + SETTLED_BLOCKS:
            if contested_outputs := list(self._contested_outputs()) or await self._left():
                self._known = contested_outputs
                # a block intervened, or the fee is too high by now: the next poll decides
                with suppress(Refused):
                    moves += await self._look(contested_outputs)
                seen_height = self._height  # blocks may have come meanwhile
            await asyncio.sleep(LOOK_S)
        return moves

    @property
    def _height(self) -> int:
        return self._backend.chain.height

    def _may_come(self) -> bool:
        """Whether one of the HTLCs is in a channel whose commitment has not confirmed."""
        channels = [record.channel for record in self._backend.channels.by_id.values()]
        return any(
            htlc.payment_hash in self._preimages
            for channel in channels
            if channel.spent is None or not channel.spent.height
            for htlc in channel.received.values()
        )

    def _contested_outputs(self) -> Iterator[ContestedOutput]:
        for record in self._backend.channels.by_id.values():
            ours = {
                key: replace(htlc, resolution=FulfillResolution(self._preimages[htlc.payment_hash]))
                for key, htlc in record.channel.received.items()
                if htlc.payment_hash in self._preimages
            }
            channel = replace(record.channel, received=record.channel.received | ours)
            expiries = {self._preimages[htlc.payment_hash]: htlc.cltv_expiry for htlc in ours.values()}
            for claim in claims(channel, record.keys) if ours else ():
                if claim.items and claim.items[-1] in expiries:
                    yield ContestedOutput(channel, record.keys, claim, expiries[claim.items[-1]])

    async def _left(self) -> list[ContestedOutput]:
        """The known outputs that are still unspent.

        The node forgets a channel once it has nothing to claim.
        """
        outpoints = [contested.claim.outpoint for contested in self._known]
        try:
            there = [await self._client.txout(*outpoint, with_mempool=False) for outpoint in outpoints]
        except Refused:
            return self._known
        return [contested for contested, output in zip(self._known, there, strict=True) if output is not None]

    async def _look(self, contested_outputs: Sequence[ContestedOutput]) -> int:
        """React to the mempool, and return the number of moves made. Raises Refused."""
        spenders = await self._client.mempool_spenders(
            [contested.claim.outpoint for contested in contested_outputs]
        )
        others = any(each is not None and each not in {*self._pins, self._last} for each in spenders)
        expiry_height = min(contested.expiry_height for contested in contested_outputs)
        is_over = self._height >= expiry_height + GRIP_BLOCKS
        if any(
            contested.claim.pays and not contested.channel.form.needs_fee_input
            for contested in contested_outputs
        ):
            return await self._take_as_signed(contested_outputs) if self._height >= expiry_height - 1 else 0
        if is_over or self._way == "late":
            if set(spenders) == {self._last} or not (others or is_over):
                return 0  # a preimage that appears before the timeouts only helps the victim
            self._last = await self._take(contested_outputs)
        elif others:
            await self._cycle(contested_outputs)
        elif self._way != "cycle" and self._height >= expiry_height - 1 and None in spenders:
            await self._pin(contested_outputs)
        else:
            return 0
        return 1

    async def _take(self, contested_outputs: Sequence[ContestedOutput]) -> bytes:
        """Claim all outputs in one transaction, which replaces any conflicting spend by RBF."""
        coin = await self._coin()
        return await self._send(lambda fee_sat: self._claim(contested_outputs, coin, fee_sat))

    async def _take_as_signed(self, contested_outputs: Sequence[ContestedOutput]) -> int:
        """Without anchors, HTLC transactions are broadcast as presigned: they cannot be fee-bumped or batched."""
        for contested in contested_outputs:
            claim = contested.claim
            spent = TxIn(claim.txid, claim.output_index, claim.sequence)
            bare = Transaction(VERSION, (spent,), (claim.pays,) if claim.pays else (), claim.locktime)
            tx = signed(contested.channel, contested.keys, claim, bare.serialize(), 0)
            if txid_of(tx) not in self._pins:
                self._pins.add(txid_of(tx))
                await self._client.send_raw_transaction(tx)
        return 0

    async def _cycle(self, contested_outputs: Sequence[ContestedOutput]) -> None:
        """Replacement cycling: replace the victim's claims with ours, then ours with a spend of no HTLC."""
        coin = await self._coin()
        await self._send(lambda fee_sat: self._claim(contested_outputs, coin, fee_sat))
        fee_sat = self._fee_sat
        await self._send(lambda fee_sat: self._spend(coin.outpoint, coin.output, fee_sat, 0))
        self._fee_sat = fee_sat  # of the claim: the next one has others in its way

    async def _pin(self, contested_outputs: Sequence[ContestedOutput]) -> None:
        """Pin with a large transaction or many descendants: too costly to replace, at a feerate too low to mine."""
        coin, value_sat = await self._coin(), sum(contested.claim.sat for contested in contested_outputs)
        least_sat = (len(contested_outputs) * CLAIM_WEIGHT + COIN_WEIGHT) * PIN_FEERATE_PER_KW // 1_000
        fee_sat = max(least_sat, int(value_sat * PIN_SHARE))
        is_truc = any(
            contested.claim.version == TRUC_VERSION for contested in contested_outputs
        )  # one small child at most
        is_alone = self._way == "pin" or is_truc
        filling = _filling(fee_sat - least_sat) if is_alone else 0
        if is_truc:
            filling = min(
                filling,
                (MAX_TRUC_WEIGHT - len(contested_outputs) * CLAIM_WEIGHT - 2 * COIN_WEIGHT) // OUTPUT_WEIGHT,
            )
            fee_sat = least_sat + filling * OUTPUT_WEIGHT * PIN_FEERATE_PER_KW // 1_000
        tx = await self._claim(contested_outputs, coin, fee_sat if is_alone else least_sat, filling)
        self._pins.add(await self._client.send_raw_transaction(tx))
        self._fee_sat = fee_sat + 2 * least_sat  # to replace it in the end
        outpoint, left = (txid_of(tx), len(contested_outputs)), parse(tx).outputs[len(contested_outputs)]
        for _ in range(0 if is_alone else FAMILY):
            share_sat = max(fee_sat // FAMILY, COIN_WEIGHT * PIN_FEERATE_PER_KW // 1_000)
            filling = _filling(share_sat - COIN_WEIGHT * PIN_FEERATE_PER_KW // 1_000)
            child = await self._spend(outpoint, left, share_sat, filling)
            await self._client.send_raw_transaction(child)
            outpoint, left = (txid_of(child), 0), parse(child).outputs[0]

    # transactions

    async def _claim(
        self, contested_outputs: Sequence[ContestedOutput], coin: WalletCoin, fee_sat: int, filling: int = 0
    ) -> bytes:
        """Build the claim. The peer signed each input with SIGHASH_SINGLE|ANYONECANPAY (BOLT 3, anchors)."""
        script = await self._wallet_script()
        spent = [contested.claim for contested in contested_outputs]
        inputs = [TxIn(claim.txid, claim.output_index, claim.sequence) for claim in spent]
        outputs = [claim.pays or TxOut(claim.sat, script) for claim in spent]
        tx = Transaction(
            max(claim.version for claim in spent),
            (*inputs, TxIn(*coin.outpoint, REPLACEABLE_SEQUENCE)),
            (*outputs, *_change(script, coin.output.sat - fee_sat, filling)),
            0,
        ).serialize()
        previous = {claim.outpoint: UnspentOutput(claim.sat, p2wsh(claim.script), 1) for claim in spent}
        tx = await wallet_of(self._client).sign(tx, previous)
        for index, contested in enumerate(contested_outputs):
            tx = signed(contested.channel, contested.keys, contested.claim, tx, index)
        return tx

    async def _spend(
        self, outpoint: Outpoint, coin: TxOut | UnspentOutput, fee_sat: int, filling: int
    ) -> bytes:
        """A transaction that spends a wallet output back to the wallet."""
        script = await self._wallet_script()
        spent = TxIn(*outpoint, REPLACEABLE_SEQUENCE)
        tx = Transaction(VERSION, (spent,), _change(script, coin.sat - fee_sat, filling), 0).serialize()
        return await wallet_of(self._client).sign(tx, {outpoint: UnspentOutput(coin.sat, coin.script, 0)})

    async def _send(self, make: Callable[[int], Awaitable[bytes]]) -> bytes:
        """Broadcast, doubling the fee until the mempool accepts it. Returns the txid. Raises Refused."""
        for fee_sat in (self._fee_sat << doubling for doubling in range(MAX_DOUBLINGS)):
            tx = await make(fee_sat)
            with suppress(BitcoindRpcError):
                name = await self._client.send_raw_transaction(tx)
                self._fee_sat = fee_sat  # a fee that was needed once will be needed again, so start there
                return name
        raise Refused("the mempool has none of it")

    async def _coin(self) -> WalletCoin:
        """The largest confirmed UTXO: a replacement may not add unconfirmed inputs (BIP 125)."""
        coins = [coin for coin in await wallet_of(self._client).wallet_coins() if coin.output.confirmations]
        if not coins:
            raise Refused("no coins")
        return max(coins, key=lambda coin: coin.output.sat)

    async def _wallet_script(self) -> bytes:
        if not self._script:
            self._script = await wallet_of(self._client).new_script()
        return self._script


def _filling(fee_sat: int) -> int:
    """The number of padding outputs that bring a transaction with this fee down to the pinning feerate."""
    return min(MAX_FILLING, max(0, fee_sat) * 1_000 // PIN_FEERATE_PER_KW // OUTPUT_WEIGHT)


def _change(script: bytes, sat: int, filling: int) -> tuple[TxOut, ...]:
    """The change and padding outputs. Raises Refused if the UTXO is too small."""
    dust_sat = script_dust_sat(script)
    left_sat = sat - filling * dust_sat
    if left_sat < dust_sat:
        raise Refused("the coin is too small")
    return TxOut(left_sat, script), *(TxOut(dust_sat, script),) * filling
