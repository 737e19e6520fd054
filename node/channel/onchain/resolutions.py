"""Reports how each of our outputs of a confirmed commitment was resolved."""

from enum import Enum

from msgspec import Struct
from msgspec.structs import replace

from node.channel.deadlines import REORGANISATION_BLOCKS
from node.channel.model import Channel, FulfillResolution, FundingSpend, SecondStageOutput
from node.channel.onchain.claims import ClaimableOutput, outputs
from node.crypto.derivation import ChannelKeys

NO_PREIMAGE = FulfillResolution(bytes(32))
OFFERED, RECEIVED = frozenset({"htlc_timeout", "timeout"}), frozenset({"htlc_success", "success"})


class OutputOutcome(Enum):
    UNSPENT = "unspent"
    NO_PREIMAGE = "no_preimage"  # a received HTLC, unspent, that we cannot claim yet
    SWEPT = "swept"
    SECOND_STAGE = "second_stage"  # spent by an HTLC transaction, whose output has its own entry
    PEER = "peer"  # claimed with the preimage, or timed out, by the peer


class CloseOutputResolution(Struct, frozen=True, kw_only=True):
    what: str  # as in `ClaimableOutput`
    txid: bytes
    output_index: int
    sat: int
    direction: str | None  # of an HTLC: "offered" or "received"
    is_second_stage: bool = False
    maturity_height: int  # where its timelock ends; of a received HTLC, its expiry
    outcome: OutputOutcome
    spender: bytes = b""  # txid; earlier releases did not store it


def resolutions(ch: Channel, keys: ChannelKeys) -> list[CloseOutputResolution]:
    """The resolutions in output order, each followed by its second stage. Anchors are left out."""
    spent = ch.spent
    if spent is None:
        return []
    # `outputs` lists a received HTLC only once it is fulfilled
    received = {
        htlc_id: htlc
        if isinstance(htlc.resolution, FulfillResolution)
        else replace(htlc, resolution=NO_PREIMAGE)
        for htlc_id, htlc in ch.received.items()
    }
    txid, found = spent.txid, []
    claims = [each for each in outputs(replace(ch, received=received), keys) if each.txid == txid]
    second = {each.from_output: each for each in spent.second}
    for claim in sorted(claims, key=lambda each: each.output_index):
        first = _first_stage(ch, spent, claim, has_second=claim.output_index in second)
        found.append(first)
        if first.outcome is OutputOutcome.SECOND_STAGE:
            found.append(_second_stage(ch, spent, second[claim.output_index], first.direction))
    return found


def _first_stage(
    ch: Channel, spent: FundingSpend, claim: ClaimableOutput, *, has_second: bool
) -> CloseOutputResolution:
    direction = "offered" if claim.what in OFFERED else "received" if claim.what in RECEIVED else None
    index, maturity_height = claim.output_index, claim.locktime or claim.from_height
    if direction == "received" and claim.deadline_height is not None:
        maturity_height = claim.deadline_height + REORGANISATION_BLOCKS
    if index not in spent.outputs:
        outcome = (
            OutputOutcome.NO_PREIMAGE if claim.items == (NO_PREIMAGE.preimage,) else OutputOutcome.UNSPENT
        )
    elif has_second:
        outcome = OutputOutcome.SECOND_STAGE
    elif direction is not None and _showed_preimage(ch, spent, claim) == (direction == "offered"):
        outcome = OutputOutcome.PEER
    else:
        outcome = OutputOutcome.SWEPT
    return CloseOutputResolution(
        what=claim.what,
        txid=claim.txid,
        output_index=index,
        sat=claim.sat,
        direction=direction,
        maturity_height=maturity_height,
        outcome=outcome,
        spender=spent.spenders.get(index, b"") if index in spent.outputs else b"",
    )


def _showed_preimage(ch: Channel, spent: FundingSpend, claim: ClaimableOutput) -> bool:
    """Whether the spend revealed a preimage.

    If an earlier release saw the spend, all that is stored is whether the preimage is known.
    """
    if claim.output_index in spent.spenders:
        return claim.output_index in spent.preimage_outputs
    if claim.htlc_id is not None:
        return isinstance(ch.offered[claim.htlc_id].resolution, FulfillResolution)
    return claim.items != (NO_PREIMAGE.preimage,)


def _second_stage(
    ch: Channel, spent: FundingSpend, stage: SecondStageOutput, direction: str | None
) -> CloseOutputResolution:
    is_ours = spent.kind == "local"
    return CloseOutputResolution(
        what="htlc_delayed" if is_ours else "htlc_penalty",
        txid=stage.txid,
        output_index=stage.output_index,
        sat=stage.sat,
        direction=direction,
        is_second_stage=True,
        maturity_height=stage.height + (ch.remote.to_self_delay if is_ours else 1),
        outcome=OutputOutcome.SWEPT if stage.spent_height else OutputOutcome.UNSPENT,
        spender=stage.spender if stage.spent_height else b"",
    )
