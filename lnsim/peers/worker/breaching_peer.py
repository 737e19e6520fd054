"""A peer that breaches: it saves its most favourable commitments, and publishes one that it has revoked."""

from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from node.backend.backend import Backend
from node.backend.chain.bitcoind.chain_client import UnspentOutput
from node.bitcoin.scripts import PAY_TO_ANCHOR
from node.bitcoin.transaction import (
    REPLACEABLE_SEQUENCE,
    TRUC_VERSION,
    Transaction,
    TxIn,
    TxOut,
    parse,
    txid_of,
    weight,
)
from node.channel.commitments import published
from node.channel.fundings import on_candidates
from node.channel.model import SAT, Channel, FundingSpend, LocalCommit
from node.channel.onchain.claim_witness import signed
from node.channel.onchain.claims import claims
from node.errors import Refused
from node.feebump.claim_fees import fee_sat
from node.feebump.fee_inputs import RELEASE_SEQUENCE
from node.feebump.planner.model import CHILD_WEIGHT
from node.wire.ids import ChannelId

# The node signs our commitment N only once it has our revocation of N-2. That of N-1 may still be in flight,
# and without it the node cannot penalize us.
SURELY_REVOKED = 2
MAX_LATEST = 8  # commitments that are kept for each funding, beside the best

FundingKey = tuple[bytes, ChannelId]


class SavedCommitment(Struct, frozen=True):
    """A signed commitment transaction, saved while it was the latest."""

    number: int
    local_msat: int
    tx: bytes


class BreachingPeer:
    """The node that it acts for is honest, and learns of the breach from the chain."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._best: dict[FundingKey, SavedCommitment] = {}  # with the largest balance so far
        self._latest: dict[FundingKey, list[SavedCommitment]] = {}

    def remember(self) -> None:
        """Save the commitments of every channel, on each funding. Call it often: only a saved one can be published."""
        for record in self._backend.channels.by_id.values():
            if record.channel.local_commit is None:
                continue
            for channel in (record.channel, *on_candidates(record.channel)):
                commit, key = channel.funded.local_commit, _key(channel)
                latest = self._latest.setdefault(key, [])
                if commit.txid and not (latest and latest[-1].number == commit.number):
                    tx = published(channel, record.keys)
                    latest.append(SavedCommitment(commit.number, commit.local_msat, tx))
                    del latest[:-MAX_LATEST]
                    if key not in self._best or commit.local_msat > self._best[key].local_msat:
                        self._best[key] = latest[-1]

    def commitments(self) -> list[str]:
        """The latest of every channel, on each funding, in hex."""
        return [
            published(channel, record.keys).hex()
            for record in self._backend.channels.by_id.values()
            for channel in (record.channel, *on_candidates(record.channel))
        ]

    def htlc_timeouts(self) -> list[str]:
        """Those of the latest commitments, in hex. With anchors they pay no fee, so only a block takes them."""
        found = []
        for record in self._backend.channels.by_id.values():
            close = FundingSpend("local", published(record.channel, record.keys), record.channel.height)
            closed = replace(record.channel, spent=close)
            for claim in claims(closed, record.keys):
                if claim.pays is not None and claim.htlc_id is not None:
                    tx = Transaction(
                        claim.version, (TxIn(*claim.outpoint, claim.sequence),), (claim.pays,), claim.locktime
                    )
                    found.append(signed(closed, record.keys, claim, tx.serialize(), 0).hex())
        return found

    def may_cheat(self) -> bool:
        return any(self._gain(record.channel) > 0 for record in self._backend.channels.by_id.values())

    async def cheat(self) -> dict[str, Any]:
        """Publish the most profitable one. Returns the channel, our true balance and our claim. Raises Refused."""
        channels = (record.channel for record in self._backend.channels.by_id.values())
        gains = [(gain, channel) for channel in channels if (gain := self._gain(channel)) > 0]
        if not gains:
            raise Refused("no revoked commitment is worth more than the newest")
        _, channel = max(gains, key=lambda each: each[0])
        kept = self._best[_key(channel)]
        if channel.type.zero_fee:
            await self._backend.client.submit_package([kept.tx, await self._child(kept.tx)])
        else:
            await self._backend.client.send_raw_transaction(kept.tx)
        return _described(channel, kept)

    async def _child(self, commitment: bytes) -> bytes:
        """A CPFP child of a zero-fee commitment, at the estimate. Raises Refused."""
        wallet = self._backend.wallets.current
        coins = [each for each in await wallet.wallet_coins() if each.output.confirmations]
        if not coins:
            raise Refused("no confirmed UTXO pays for the commitment")
        coin = max(coins, key=lambda each: each.output.sat)
        index, anchor = next(
            each for each in enumerate(parse(commitment).outputs) if each[1].script == PAY_TO_ANCHOR
        )
        paid_sat = fee_sat(self._backend.chain.feerate_per_kw, weight(commitment) + CHILD_WEIGHT)
        inputs = (
            TxIn(*coin.outpoint, REPLACEABLE_SEQUENCE),
            TxIn(txid_of(commitment), index, RELEASE_SEQUENCE),
        )
        change = TxOut(coin.output.sat - paid_sat, await wallet.new_script())
        previous = {inputs[1].outpoint: UnspentOutput(anchor.sat, anchor.script, 0)}
        return await wallet.sign(Transaction(TRUC_VERSION, inputs, (change,), 0).serialize(), previous)

    def revoked(self, *, channel_id: str, funding_txid: str) -> dict[str, Any]:
        """The saved and revoked commitment with most outputs on this funding, or on the current one, for a block.

        Returns what `cheat` does, and the transaction as `tx`. Raises Refused.
        """
        record = self._backend.channels.by_id.get(ChannelId(bytes.fromhex(channel_id)))
        for channel in () if record is None else (record.channel, *on_candidates(record.channel)):
            if funding_txid not in ("", channel.funded.funding.txid[::-1].hex()):
                continue
            newest = channel.funded.local_commit.number
            if saved := [
                c for c in self._latest.get(_key(channel), ()) if c.number + SURELY_REVOKED <= newest
            ]:
                kept = max(saved, key=lambda each: len(each.tx))
                return _described(channel, kept) | {"tx": kept.tx.hex()}
            break
        raise Refused("no commitment on this funding was saved and then revoked")

    def _gain(self, channel: Channel) -> int:
        """A breach that a pending splice replaces would leave the channel open, and is not tried."""
        if not channel.is_usable or channel.is_paused or channel.splicing.candidates:
            return 0
        kept = self._best.get(_key(channel))
        return 0 if kept is None else gain_sat(kept, channel.funded.local_commit)


def _key(channel: Channel) -> FundingKey:
    return channel.funded.funding.txid, channel.channel_id


def _described(channel: Channel, kept: SavedCommitment) -> dict[str, Any]:
    return {
        "channel_id": channel.channel_id.hex(),
        "capacity_sat": channel.funding_sat,
        "stake_msat": channel.local_msat,
        "claimed_msat": kept.local_msat,
        "txid": txid_of(kept.tx)[::-1].hex(),
        "unsettled": [each.payment_hash.hex() for each in channel.received.values()],
    }


def gain_sat(kept: SavedCommitment, newest: LocalCommit) -> int:
    """The gain from an old commitment, in whole satoshis as on-chain. 0 if it may not be revoked yet."""
    if kept.number + SURELY_REVOKED > newest.number:
        return 0
    return (kept.local_msat - newest.local_msat) // SAT
