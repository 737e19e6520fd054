"""Every commitment that a channel ever had, of either side, and how the opponent spends its outputs (BOLT 3)."""

from collections.abc import Iterator

from msgspec import Struct
from msgspec.structs import replace

from lnsim.chain.model import Outpoint
from lnsim.opponent.spends import Spendable
from node.bitcoin import scripts
from node.bitcoin.commitment import CommitmentTransaction
from node.bitcoin.transaction import TxOut, parse, script_signature
from node.channel import commitments, views
from node.channel.fundings import on_candidates
from node.channel.model import Channel, Htlc
from node.crypto.derivation import ChannelKeys, derive_secret, per_commitment_point
from node.crypto.hashes import hash160

SIGNATURE_SIZE = 64


class ContestedHtlc(Struct, frozen=True, kw_only=True):
    payment_hash: bytes
    expiry_height: int
    is_to_node: bool  # offered by the opponent
    spendable: Spendable  # as a timeout; `with_preimage` makes the other claim

    def with_preimage(self, preimage: bytes) -> Spendable:
        return replace(self.spendable, after=(preimage, self.spendable.script_code))


class Commitment(Struct, frozen=True, kw_only=True):
    txid: bytes
    number: int
    raw: bytes  # signed; empty for the node's own commitment
    funding: Outpoint
    feerate_per_kw: int
    outputs: tuple[TxOut, ...]
    htlcs: tuple[ContestedHtlc, ...]
    handles: tuple[Spendable, ...]  # what the opponent can spend while it is unconfirmed, its anchor first
    has_node_anchor: bool  # or a shared one
    node_balance_index: int | None
    delayed: Spendable | None = None  # the template for its to_local and the outputs of its HTLC transactions

    @property
    def is_opponents(self) -> bool:
        return bool(self.raw)


def new_commitments(
    channel: Channel, keys: ChannelKeys, known: dict[bytes, Commitment]
) -> Iterator[Commitment]:
    """Those that are not yet known, on each funding. It must be asked after every step of the channel."""
    if channel.local_commit is None or channel.remote_commit is None:
        return
    for view in (channel, *on_candidates(channel)):
        if view.funded.local_commit.txid not in {b"", *known}:
            yield _opponents(view, keys)
        for commit, states, point in (
            (view.remote_commit, views.UNREVOKED, view.revocations.point),
            (view.remote_next, views.SIGNED, view.revocations.next_point),
        ):
            if commit is not None and commit.txid not in {b"", *known}:
                built = commitments.rebuilt(view, states, commit, point)
                htlcs = _htlcs(view, keys, built, views.select(view, states, local=False), point)
                points = commitments.points(view, point, local=False)
                delayed = scripts.to_local(points.revocation, view.local.to_self_delay, points.holder_delayed)
                balance = scripts.p2wsh(delayed)
                yield _commitment(view, keys, built, commit.number, commit.feerate_per_kw, htlcs, balance)


def _opponents(channel: Channel, keys: ChannelKeys) -> Commitment:
    commit, form = channel.funded.local_commit, channel.form
    built = commitments.local_commitment(channel, keys, commit)
    point = per_commitment_point(keys.commitment_seed, commit.number)
    htlcs = []
    for place, htlc in enumerate(
        _htlcs(channel, keys, built, views.select(channel, views.SIGNED, local=True), point)
    ):
        presigned = parse(built.htlcs[place].tx)
        signature = commit.htlc_signatures[SIGNATURE_SIZE * place : SIGNATURE_SIZE * (place + 1)]
        spendable = replace(
            htlc.spendable,
            before=(b"", script_signature(signature, form.other_sighash)),
            sequence=presigned.inputs[0].sequence,
            version=presigned.version,
            pays=presigned.outputs[0],
            is_fixed=not form.needs_fee_input,
        )
        htlcs.append(replace(htlc, spendable=spendable))
    points, delay_blocks = commitments.points(channel, point, local=True), channel.remote.to_self_delay
    script = scripts.to_local(points.revocation, delay_blocks, points.holder_delayed)
    delayed = Spendable(
        outpoint=(b"", 0),
        sat=0,
        secret=derive_secret(keys.delayed_payment_base_secret, point),
        script_code=script,
        after=(b"", script),
        sequence=delay_blocks,
    )
    balance = form.to_remote(channel.remote.payment_basepoint)[1]
    commitment = _commitment(channel, keys, built, commit.number, commit.feerate_per_kw, htlcs, balance)
    return replace(commitment, raw=commitments.published(channel, keys), delayed=delayed)


def _commitment(
    channel: Channel,
    keys: ChannelKeys,
    built: CommitmentTransaction,
    number: int,
    feerate_per_kw: int,
    htlcs: list[ContestedHtlc],
    node_balance_script: bytes,
) -> Commitment:
    outputs = parse(built.tx).outputs
    paid = [output.script for output in outputs]
    node_anchor = scripts.p2wsh(scripts.anchor(channel.remote.funding_pubkey))
    return Commitment(
        txid=built.txid,
        number=number,
        raw=b"",
        funding=channel.funded.funding.outpoint,
        feerate_per_kw=feerate_per_kw,
        outputs=outputs,
        htlcs=tuple(htlcs),
        handles=tuple(_handles(channel, keys, built.txid, outputs)),
        has_node_anchor=node_anchor in paid or scripts.PAY_TO_ANCHOR in paid,
        node_balance_index=paid.index(node_balance_script) if node_balance_script in paid else None,
    )


def _handles(
    channel: Channel, keys: ChannelKeys, txid: bytes, outputs: tuple[TxOut, ...]
) -> Iterator[Spendable]:
    anchor, point = scripts.anchor(channel.local.funding_pubkey), channel.local.payment_basepoint
    p2pkh = scripts.OP_DUP + scripts.OP_HASH160 + scripts.PUSH_20 + hash160(point)
    p2pkh += scripts.OP_EQUALVERIFY + scripts.OP_CHECKSIG
    ways = {
        scripts.p2wsh(anchor): (keys.funding_secret, anchor, (anchor,)),
        scripts.PAY_TO_ANCHOR: (b"", b"", ()),
        scripts.p2wpkh(point): (keys.payment_base_secret, p2pkh, (point,)),
    }
    for script, (secret, script_code, after) in ways.items():
        for index, output in enumerate(outputs):
            if output.script == script:
                yield Spendable(
                    outpoint=(txid, index),
                    sat=output.sat,
                    secret=secret,
                    script_code=script_code,
                    after=after,
                    version=channel.form.version,
                )


def _htlcs(
    channel: Channel,
    keys: ChannelKeys,
    built: CommitmentTransaction,
    selected: tuple[list[Htlc], list[Htlc]],
    point: bytes,
) -> list[ContestedHtlc]:
    offered, received = selected
    htlcs, outputs = [], parse(built.tx).outputs
    for presigned in built.htlcs:
        htlc, is_to_node = [*offered, *received][presigned.htlc_index], presigned.htlc_index < len(offered)
        spendable = Spendable(
            outpoint=(built.txid, presigned.output_index),
            sat=outputs[presigned.output_index].sat,
            secret=derive_secret(keys.htlc_base_secret, point),
            script_code=presigned.script,
            after=(b"", presigned.script),
            sequence=channel.form.sequence,
            locktime=htlc.cltv_expiry if is_to_node else 0,
        )
        htlcs.append(
            ContestedHtlc(
                payment_hash=htlc.payment_hash,
                expiry_height=htlc.cltv_expiry,
                is_to_node=is_to_node,
                spendable=spendable,
            )
        )
    return htlcs
