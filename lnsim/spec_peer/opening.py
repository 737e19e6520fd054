"""The peer's side of a single-funded open, up to `funding_signed`."""

from typing import Any, TypeVar

from msgspec import Struct

from lnsim.conformance.commitment import funding_script
from lnsim.conformance.violation import PEER, require
from lnsim.spec_peer.choices import Choice, Choices
from lnsim.spec_peer.commitments import NODE, Commitments, Party, SpecFunding
from lnsim.spec_peer.link import PeerLink
from lnsim.spec_peer.plan import PeerPlan
from lnsim.spec_peer.wallet import PeerWallet
from node.bitcoin.formats import ANCHORS, STATIC_REMOTEKEY, ZERO_FEE
from node.bitcoin.scripts import p2wsh
from node.bitcoin.transaction import TxOut, txid_of
from node.crypto.derivation import ChannelKeys, per_commitment_point
from node.crypto.keys import public_key
from node.wire import bolt2
from node.wire.codec import Message
from node.wire.features import ChannelType
from node.wire.ids import ChannelId

M = TypeVar("M", bound=Message)

FORMATS = {form.name: form for form in (ANCHORS, STATIC_REMOTEKEY, ZERO_FEE)}
FEERATES_PER_KW = (253, 2_500, 10_000)


def draw_script(choices: Choices) -> bytes:
    """For `shutdown`."""
    rng = choices.random
    if choices.takes(Choice.FUTURE_SEGWIT_SCRIPT):
        version, size = 0x50 + rng.randint(2, 16), rng.choice((2, 40))
    else:
        version, size = 0, rng.choice((20, 32))
    return bytes((version, size)) + rng.randbytes(size)


class Opening(Struct, frozen=True):
    """`offer` and `accept` raise BoltViolation."""

    plan: PeerPlan
    keys: ChannelKeys
    link: PeerLink
    wallet: PeerWallet
    choices: Choices

    async def offer(self, chain_hash: bytes) -> Commitments:
        plan, form, rng = self.plan, FORMATS[self.plan.channel_type], self.choices.random
        offer = bolt2.OpenChannel(
            chain_hash=chain_hash,
            temporary_channel_id=ChannelId(rng.randbytes(32)),
            funding_satoshis=plan.capacity_sat,
            push_msat=plan.push_msat,
            feerate_per_kw=0 if form.is_zero_fee else rng.choice(FEERATES_PER_KW),
            channel_flags=0,
            channel_type=ChannelType(anchors=form is ANCHORS, zero_fee=form.is_zero_fee).to_bytes(),
            **self._fields(),
        )
        self.link.send(offer)
        acceptance = await self._receive(bolt2.AcceptChannel)
        script = p2wsh(funding_script(offer.funding_pubkey, acceptance.funding_pubkey))
        funding_tx = self.wallet.spend(self.wallet.take(), TxOut(plan.capacity_sat, script))
        commitments = self._commitments((acceptance, offer), offer, txid_of(funding_tx), 0)
        self.link.send(
            bolt2.FundingCreated(offer.temporary_channel_id, txid_of(funding_tx), 0, _sign_first(commitments))
        )
        _verify_first(commitments, (await self._receive(bolt2.FundingSigned)).signature)
        self.wallet.broadcast(funding_tx)
        return commitments

    async def accept(self) -> Commitments:
        offer = await self._receive(bolt2.OpenChannel)
        acceptance = bolt2.AcceptChannel(
            temporary_channel_id=offer.temporary_channel_id,
            minimum_depth=self.plan.peer.minimum_depth,
            channel_type=offer.channel_type,
            **self._fields(),
        )
        self.link.send(acceptance)
        created = await self._receive(bolt2.FundingCreated)
        parties = offer, acceptance
        commitments = self._commitments(parties, offer, created.funding_txid, created.funding_output_index)
        _verify_first(commitments, created.signature)
        self.link.send(bolt2.FundingSigned(commitments.channel_id, _sign_first(commitments)))
        return commitments

    def _fields(self) -> dict[str, Any]:
        """Those that open_channel and accept_channel share."""
        plan, limits, keys = self.plan, self.plan.peer, self.keys
        # bolt2.open_channel.our_reserve
        least_reserve_sat = max(limits.dust_limit_sat, plan.node.dust_limit_sat)
        return {
            "dust_limit_satoshis": limits.dust_limit_sat,
            "max_htlc_value_in_flight_msat": limits.max_in_flight_msat,
            "channel_reserve_satoshis": max(
                least_reserve_sat, plan.capacity_sat * limits.reserve_ppm // 10**6
            ),
            "htlc_minimum_msat": limits.htlc_minimum_msat,
            "to_self_delay": limits.to_self_delay,
            "max_accepted_htlcs": limits.max_accepted_htlcs,
            "funding_pubkey": public_key(keys.funding_secret),
            "revocation_basepoint": public_key(keys.revocation_base_secret),
            "payment_basepoint": public_key(keys.payment_base_secret),
            "delayed_payment_basepoint": public_key(keys.delayed_payment_base_secret),
            "htlc_basepoint": public_key(keys.htlc_base_secret),
            "first_per_commitment_point": per_commitment_point(keys.commitment_seed, 0),
            "upfront_shutdown_script": draw_script(self.choices) if plan.has_upfront_script else b"",
        }

    def _commitments(
        self, parties: tuple[Party, Party], offer: bolt2.OpenChannel, funding_txid: bytes, index: int
    ) -> Commitments:
        kept_msat, push_msat = offer.funding_satoshis * 1_000 - offer.push_msat, offer.push_msat
        funding = SpecFunding(
            txid=funding_txid,
            index=index,
            secret=self.keys.funding_secret,
            node_key=parties[NODE].funding_pubkey,
            balances_msat=(kept_msat, push_msat) if offer is parties[NODE] else (push_msat, kept_msat),
            reserves_sat=(parties[PEER].channel_reserve_satoshis, parties[NODE].channel_reserve_satoshis),
        )
        return Commitments(self.keys, parties, FORMATS[self.plan.channel_type], funding)

    async def _receive(self, kind: type[M]) -> M:
        while not self.link.inbox:
            self.link.changed.clear()
            await self.link.changed.wait()
        message = self.link.inbox.popleft()
        require(isinstance(message, kind), f"{type(message).__name__} in place of {kind.__name__}")
        assert isinstance(message, kind)
        return message


def _sign_first(commitments: Commitments) -> bytes:
    return commitments.signature(commitments.fundings[0], commitments.unrevoked[NODE]).signature


def _verify_first(commitments: Commitments, signature: bytes) -> None:
    message = bolt2.CommitmentSigned(commitments.channel_id, signature, ())
    commitments.verify(commitments.fundings[0], commitments.unrevoked[PEER], message)
