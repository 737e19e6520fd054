"""Derives the outputs that we can claim from a force-closed channel (BOLT 5).

The list is never stored. It is derived again after a restart, a reorg, a late preimage or a spend by the
peer. `claim_witness` signs the sweep transactions.
"""

from collections.abc import Callable, Iterator, Sequence
from enum import Enum
from typing import TypeVar

from msgspec import Struct
from msgspec.structs import replace

from node.bitcoin import scripts
from node.bitcoin.commitment import CommitmentKeys
from node.bitcoin.scripts import HtlcScriptTemplates, htlc_scripts
from node.bitcoin.transaction import REPLACEABLE_SEQUENCE, TxOut, parse, txid_of
from node.channel import commitments, views
from node.channel.deadlines import MIN_DELTA_BLOCKS, REORGANISATION_BLOCKS
from node.channel.model import SAT, Channel, FulfillResolution, FundingSpend, Htlc
from node.crypto import keys as secp
from node.crypto.derivation import ChannelKeys, per_commitment_point
from node.crypto.shachain import FIRST_INDEX

Wanted = TypeVar("Wanted")

PENALTY = b"\x01"  # BOLT 3, to_local: the branch of the revocation key
SIGNATURE_SIZE = 64


class ClaimKey(Enum):
    """Which of our keys signs for an output."""

    DELAYED = "delayed"
    PAYMENT = "payment"
    HTLC = "htlc"
    REVOCATION = "revocation"
    FUNDING = "funding"
    NONE = "none"  # the shared anchor, which anyone can spend


class ClaimableOutput(Struct, frozen=True, kw_only=True):
    """One output that we can spend."""

    what: str  # its kind, for display
    htlc_id: int | None = None  # of an offered HTLC
    txid: bytes
    output_index: int
    sat: int
    script: bytes  # the witness script
    signer: ClaimKey
    point: bytes  # per-commitment point, or the secret of a revoked one
    items: tuple[bytes, ...] = ()  # witness items between the signature and the script
    sequence: int = REPLACEABLE_SEQUENCE
    locktime: int = 0
    version: int = (
        2  # of the spend: 2 enables relative timelocks (BIP 68); the peer's signature may fix it at 3
    )
    from_height: int  # the first height at which the spend can confirm
    deadline_height: int | None = None  # from here on the peer can take it, or we lose it upstream
    pays: TxOut | None = None  # the output that the peer presigned; it must keep the input's index
    signature: bytes = b""  # the peer's
    has_second_penalty: bool = False  # the peer can only spend it to an output that we can take as well
    is_failed_upstream: bool = (
        False  # of an offered HTLC: the peer's claim with the preimage would be our loss
    )

    @property
    def outpoint(self) -> tuple[bytes, int]:
        return self.txid, self.output_index

    @property
    def output_script(self) -> bytes:
        """The scriptPubKey. For P2WPKH and P2A, `script` is that already."""
        is_bare = self.signer is ClaimKey.NONE or self.script.startswith(scripts.OP_0)
        return self.script if is_bare else scripts.p2wsh(self.script)


def claims(ch: Channel, keys: ChannelKeys) -> tuple[ClaimableOutput, ...]:
    """Our unspent outputs of the confirmed close, including those that are still timelocked."""
    if ch.spent is None:
        return ()
    txid = ch.spent.txid
    taken = {(txid, index) for index in ch.spent.outputs}
    return tuple(claim for claim in outputs(ch, keys) if claim.outpoint not in taken)


def outputs(ch: Channel, keys: ChannelKeys) -> tuple[ClaimableOutput, ...]:
    """Like `claims`, but including commitment outputs that are already spent."""
    spent = ch.spent
    if spent is None or not spent.height:
        return ()
    match spent.kind:
        case "local":
            found = _of_ours(ch, keys, spent)
        case "remote" | "remote_next":
            found = _of_theirs(ch, spent)
        case "revoked":
            found = _of_revoked(ch, spent)
        case "own_old":
            found = _of_own_old(ch, keys, spent)
        case "mutual":
            return ()
        case _:  # newer than our state, after a data loss: we can find our balance, but not HTLCs
            found = iter(())
    return (*found, *_to_remote(ch, spent), *_second_stage(ch, keys, spent))


def anchor(ch: Channel, commitment: bytes) -> ClaimableOutput | None:
    """Our anchor or the shared one on either side's commitment, for CPFP; None if it has none."""
    script, signer = scripts.anchor(ch.local.funding_pubkey), ClaimKey.FUNDING
    paid = scripts.p2wsh(script)
    if ch.form.is_zero_fee:
        script, signer, paid = scripts.PAY_TO_ANCHOR, ClaimKey.NONE, scripts.PAY_TO_ANCHOR
    for index, output in enumerate(parse(commitment).outputs):
        if output.script == paid:
            return ClaimableOutput(
                what="anchor",
                txid=txid_of(commitment),
                output_index=index,
                sat=output.sat,
                script=script,
                signer=signer,
                version=ch.form.version,
                point=b"",
                from_height=0,
            )
    return None


def spendable_balance(ch: Channel) -> ClaimableOutput | None:
    """Our output of the peer's zero-fee commitment. It has no CSV delay, so a CPFP child can spend it."""
    return next(_to_remote(ch, ch.spent), None) if ch.spent is not None and ch.form.is_zero_fee else None


def with_upstream_deadline(
    ch: Channel, claim: ClaimableOutput, is_forward: Callable[[int], bool]
) -> ClaimableOutput:
    """Drop an HTLC timeout's deadline unless an upstream HTLC depends on it, or was failed without it."""
    if claim.htlc_id is None or _is_awaited(ch.offered[claim.htlc_id], is_forward):
        return claim
    if ch.offered[claim.htlc_id].must_fail:
        return replace(claim, is_failed_upstream=True)
    return replace(claim, deadline_height=None)


def _is_awaited(offered: Htlc, is_forward: Callable[[int], bool]) -> bool:
    return not isinstance(offered.resolution, FulfillResolution) and is_forward(offered.id)


def htlcs_at_stake(ch: Channel, is_forward: Callable[[int], bool]) -> list[tuple[int, int, bool]]:
    """Of each HTLC that needs the commitment to confirm: the amount in sat, the deadline, and whether we offered it."""
    offered = [(h, True) for h in ch.offered.values() if _is_awaited(h, is_forward)]
    received = [(h, False) for h in ch.received.values() if isinstance(h.resolution, FulfillResolution)]
    return [
        (h.amount_msat // SAT, deadline_of(h, is_offered=side), side) for h, side in (*offered, *received)
    ]


def _of_ours(ch: Channel, keys: ChannelKeys, spent: FundingSpend) -> Iterator[ClaimableOutput]:
    commit = ch.local_commit
    assert commit is not None, "it is the commitment that was confirmed"
    point = per_commitment_point(keys.commitment_seed, commit.number)
    yield from _to_local(ch, spent, point)
    commitment = commitments.local_commitment(ch, keys, commit)
    offered, received = views.select(ch, views.SIGNED, local=True)
    htlcs = [*offered, *received]
    for place, presigned in enumerate(commitment.htlcs):
        is_offered = presigned.htlc_index < len(offered)
        htlc = htlcs[presigned.htlc_index]
        if not is_offered and not isinstance(htlc.resolution, FulfillResolution):
            continue
        spending = parse(presigned.tx)
        yield ClaimableOutput(
            what="htlc_timeout" if is_offered else "htlc_success",  # bolt5.ours.timeout, bolt5.ours.success
            htlc_id=htlc.id if is_offered else None,
            txid=commitment.txid,
            output_index=presigned.output_index,
            sat=htlc.amount_msat // SAT,
            script=presigned.script,
            signer=ClaimKey.HTLC,
            point=point,
            items=(b"" if is_offered else _preimage(htlc),),
            sequence=spending.inputs[0].sequence,
            locktime=spending.locktime,
            version=spending.version,
            from_height=max(spent.height + 1, spending.locktime + 1),
            deadline_height=deadline_of(htlc, is_offered=is_offered),
            pays=spending.outputs[0],
            signature=commit.htlc_signatures[SIGNATURE_SIZE * place : SIGNATURE_SIZE * (place + 1)],
        )


def _of_theirs(ch: Channel, spent: FundingSpend) -> Iterator[ClaimableOutput]:
    """Our HTLC claims on the peer's commitment, which need no signature of the peer.

    The commitment is rebuilt to find each HTLC's own output: of two HTLCs with one hash, a small one must not
    be mistaken for a large one.
    """
    is_next = spent.kind == "remote_next"
    commit, point = (
        (ch.remote_next, ch.revocations.next_point) if is_next else (ch.remote_commit, ch.revocations.point)
    )
    assert commit is not None, "it is the commitment that was confirmed"
    states = views.SIGNED if is_next else views.UNREVOKED  # bolt5.theirs.either
    offered, received = views.select(ch, states, local=False)
    commitment = commitments.rebuilt(ch, states, commit, point)
    htlcs = [*offered, *received]
    for presigned in commitment.htlcs:
        is_offered = presigned.htlc_index < len(offered)
        htlc = htlcs[presigned.htlc_index]
        if not is_offered and not isinstance(htlc.resolution, FulfillResolution):
            continue
        locktime = htlc.cltv_expiry if is_offered else 0
        yield ClaimableOutput(
            what="timeout" if is_offered else "success",  # bolt5.theirs.timeout, bolt5.theirs.success
            htlc_id=htlc.id if is_offered else None,
            txid=commitment.txid,
            output_index=presigned.output_index,
            sat=htlc.amount_msat // SAT,
            script=presigned.script,
            signer=ClaimKey.HTLC,
            point=point,
            items=(b"" if is_offered else _preimage(htlc),),
            sequence=ch.form.sequence,
            locktime=locktime,
            from_height=max(spent.height + 1, locktime + 1),
            deadline_height=deadline_of(htlc, is_offered=is_offered),
        )


def _of_revoked(ch: Channel, spent: FundingSpend) -> Iterator[ClaimableOutput]:
    """The penalty claims on a revoked commitment (BOLT 5, revoked transaction close handling)."""
    secret = ch.revocations.shachain.lookup(FIRST_INDEX - spent.number)
    if secret is None:
        return
    points = commitments.points(ch, secp.public_key(secret), local=False)
    delay = ch.local.to_self_delay
    # bolt5.revoked.balance
    wanted = [(scripts.to_local(points.revocation, delay, points.holder_delayed), PENALTY)]
    made = _htlc_scripts(ch, points)
    for htlc in spent.revoked_htlcs or ():
        script = (
            made.received_by(htlc.payment_hash160, htlc.cltv_expiry)
            if htlc.offered
            else made.offered_by(htlc.payment_hash160)
        )
        wanted.append((script, points.revocation))  # bolt5.revoked.htlcs
    txid = spent.txid
    for index, output, (script, item) in _match_outputs(spent, wanted):
        yield ClaimableOutput(
            what="penalty",
            txid=txid,
            output_index=index,
            sat=output.sat,
            script=script,
            signer=ClaimKey.REVOCATION,
            point=secret,
            items=(item,),
            from_height=spent.height + 1,
            deadline_height=spent.height + delay - REORGANISATION_BLOCKS,
            has_second_penalty=item != PENALTY,
        )


def _of_own_old(ch: Channel, keys: ChannelKeys, spent: FundingSpend) -> Iterator[ClaimableOutput]:
    """Our balance on an old commitment of ours, which is ours unless the peer punishes it."""
    yield from _to_local(ch, spent, per_commitment_point(keys.commitment_seed, spent.number))


def _to_local(ch: Channel, spent: FundingSpend, point: bytes) -> Iterator[ClaimableOutput]:
    points = commitments.points(ch, point, local=True)
    delay = ch.remote.to_self_delay
    script = scripts.to_local(points.revocation, delay, points.holder_delayed)
    for index, output, _ in _match_outputs(spent, [(script, None)]):
        yield ClaimableOutput(
            what="to_local",  # bolt5.ours.balance
            txid=spent.txid,
            output_index=index,
            sat=output.sat,
            script=script,
            signer=ClaimKey.DELAYED,
            point=point,
            items=(b"",),
            sequence=delay,
            from_height=spent.height + delay,  # bolt5.ours.delay
        )


def _to_remote(ch: Channel, spent: FundingSpend) -> Iterator[ClaimableOutput]:
    """Our balance on any commitment of the peer: the key never changes (BOLT 3, to_remote)."""
    point = ch.local.payment_basepoint
    script, paid = ch.form.to_remote(point)
    for index, output in enumerate(parse(spent.tx).outputs):
        if output.script == paid:
            yield ClaimableOutput(
                what="to_remote",
                txid=spent.txid,
                output_index=index,
                sat=output.sat,
                script=script,
                signer=ClaimKey.PAYMENT,
                point=point,
                sequence=ch.form.sequence,
                from_height=spent.height + 1,
            )


def _second_stage(ch: Channel, keys: ChannelKeys, spent: FundingSpend) -> Iterator[ClaimableOutput]:
    """The outputs of HTLC transactions: ours after the delay, a breaching peer's at once."""
    is_ours = spent.kind == "local"
    script = second_stage_script(ch, keys, spent)
    delay = ch.remote.to_self_delay if is_ours else ch.local.to_self_delay
    for each in spent.second:
        if each.spent_height:
            continue
        yield ClaimableOutput(
            what="htlc_delayed" if is_ours else "htlc_penalty",  # bolt5.revoked.second_stage
            txid=each.txid,
            output_index=each.output_index,
            sat=each.sat,
            script=script,
            signer=ClaimKey.DELAYED if is_ours else ClaimKey.REVOCATION,
            point=_point_or_secret(ch, keys, spent),
            items=(b"" if is_ours else PENALTY,),
            sequence=delay if is_ours else REPLACEABLE_SEQUENCE,
            from_height=each.height + (delay if is_ours else 1),  # bolt5.ours.second_stage
            deadline_height=None if is_ours else each.height + delay - REORGANISATION_BLOCKS,
        )


def second_stage_script(ch: Channel, keys: ChannelKeys, spent: FundingSpend) -> bytes:
    """The output script of the HTLC transactions that concern us; empty if there are none."""
    if spent.kind == "local":
        points = commitments.points(ch, _point_or_secret(ch, keys, spent), local=True)
        delay = ch.remote.to_self_delay
    elif spent.kind == "revoked" and (secret := _point_or_secret(ch, keys, spent)):
        points, delay = commitments.points(ch, secp.public_key(secret), local=False), ch.local.to_self_delay
    else:
        return b""
    return scripts.to_local(points.revocation, delay, points.holder_delayed)


def _point_or_secret(ch: Channel, keys: ChannelKeys, spent: FundingSpend) -> bytes:
    """Our per-commitment point, or the peer's revocation secret for a revoked commitment."""
    if spent.kind == "revoked":
        return ch.revocations.shachain.lookup(FIRST_INDEX - spent.number) or b""
    return per_commitment_point(keys.commitment_seed, spent.number)


def _htlc_scripts(ch: Channel, points: CommitmentKeys) -> HtlcScriptTemplates:
    is_delayed = ch.form.delay_blocks > 0
    return htlc_scripts(points.revocation, points.holder_htlc, points.other_htlc, is_delayed=is_delayed)


def _preimage(htlc: Htlc) -> bytes:
    # bolt5.htlcs.own_preimage
    assert isinstance(htlc.resolution, FulfillResolution), "only what was decided for this very HTLC is shown"
    return htlc.resolution.preimage


def deadline_of(htlc: Htlc, *, is_offered: bool) -> int:
    """The height by which to claim: before this HTLC expires or, if offered, its upstream HTLC."""
    return htlc.cltv_expiry + (MIN_DELTA_BLOCKS if is_offered else 0) - REORGANISATION_BLOCKS


def _match_outputs(
    spent: FundingSpend, wanted: Sequence[tuple[bytes, Wanted]]
) -> Iterator[tuple[int, TxOut, tuple[bytes, Wanted]]]:
    """Match the commitment's outputs to scripts. Equal scripts are matched one to one."""
    left: dict[bytes, list[tuple[bytes, Wanted]]] = {}
    for each in wanted:
        left.setdefault(scripts.p2wsh(each[0]), []).append(each)
    for index, output in enumerate(parse(spent.tx).outputs):
        if left.get(output.script):
            yield index, output, left[output.script].pop(0)
