"""Accounts for our balance in a closed channel: paid to the wallet, unswept, fees or dust."""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial

from msgspec import Struct

from node.accounting.entries import LedgerEntryKind, OnChainEntry
from node.bitcoin.fees import opener_cost_sat
from node.bitcoin.scripts import anchor, p2wsh
from node.bitcoin.transaction import TxOut, parse
from node.bitcoin.wallet_transaction import WalletTransaction
from node.channel import views
from node.channel.balance import is_ours, owned_msat
from node.channel.model import SAT, Channel, ChannelLifecycle, FulfillResolution, FundingSpend
from node.channel.onchain.claims import ClaimableOutput

Outpoint = tuple[bytes, int]
Spenders = Mapping[Outpoint, WalletTransaction]

CLOSES = {
    "local": "force close by us",
    "own_old": "force close with an outdated commitment of ours",
    "revoked": "force close by the peer, with a revoked commitment",
    "unknown": "close by an unknown transaction",
}
OUTPUTS = {
    "to_local": "our delayed balance",
    "to_remote": "our balance",
    "htlc_timeout": "a timed-out HTLC",
    "timeout": "a timed-out HTLC",
    "htlc_success": "a received HTLC",
    "success": "a received HTLC",
    "penalty": "a revoked output",
}
SECOND_STAGE = "a second-stage HTLC output"


class LimboOutput(Struct, frozen=True):
    """An output of a force close that is ours. It counts as the channel's until it is swept."""

    channel: Channel
    name: str
    sat: int
    has_second_stage: bool = False  # its spend pays the output at the input's index back into limbo


class CloseAccounting(Struct, frozen=True):
    entries: tuple[OnChainEntry, ...] = ()
    limbo: dict[Outpoint, LimboOutput] = {}
    left_msat: int = 0  # in the channel afterwards


def close(ch: Channel, claims: Sequence[ClaimableOutput], spenders: Spenders) -> CloseAccounting:
    """`claims`: all our outputs of its commitment, spent or not. A force close counts once it is confirmed."""
    assert ch.funding is not None
    # The wallet may know of a cooperative close, or of its replacement, before the channel does.
    if (paying := spenders.get((ch.funding.txid, ch.funding.output_index))) is not None:
        return CloseAccounting(
            tuple(_cooperative(ch, paying.tx.txid, paying.height, paying.tx.outputs, paying.sat))
        )
    spent = ch.spent
    if spent is None or not spent.height:
        return CloseAccounting(left_msat=owned_msat(ch))
    if spent.kind == "mutual":
        return CloseAccounting(tuple(_cooperative(ch, spent.txid, spent.height, parse(spent.tx).outputs, 0)))
    return _account_for_force_close(ch, spent, claims, spenders)


def _cooperative(
    ch: Channel, txid: bytes, height: int, outputs: Sequence[TxOut], wallet_sat: int
) -> Iterator[OnChainEntry]:
    entry = partial(OnChainEntry, txid=txid, height=height, channels=(ch,))
    script = ch.closing.local_script if ch.closing else b""
    elsewhere_sat = 0 if wallet_sat else sum(each.sat for each in outputs if each.script == script)
    missing_msat = owned_msat(ch) - (wallet_sat + elsewhere_sat) * SAT
    # With option_simple_close either side may pay the fee.
    fee_msat = _fee_msat(missing_msat, ch.funding_sat - sum(each.sat for each in outputs))
    if not wallet_sat and not elsewhere_sat and not ch.is_opener:
        fee_msat = 0
    moved_msat = wallet_sat * SAT
    yield entry(
        LedgerEntryKind.CLOSE,
        f"cooperative close; {wallet_sat:,} sat to the wallet",
        wallet_msat=moved_msat,
        channels_msat=-moved_msat - fee_msat,
        fee_msat=fee_msat,
    )
    if elsewhere_sat:
        text = "our balance, paid to an address outside the wallet"
        yield entry(LedgerEntryKind.WITHDRAWAL, text, channels_msat=-elsewhere_sat * SAT, script=script)
    yield from _remainder(ch, entry, missing_msat - fee_msat, 0)


def _account_for_force_close(
    ch: Channel, spent: FundingSpend, claims: Sequence[ClaimableOutput], spenders: Spenders
) -> CloseAccounting:
    entry = partial(OnChainEntry, txid=spent.txid, height=spent.height, channels=(ch,))
    staged = {each.from_output for each in spent.second}
    limbo = {
        each.outpoint: LimboOutput(ch, OUTPUTS[each.what], each.sat, each.pays is not None)
        for each in claims
        if each.txid == spent.txid
        and (is_ours(ch, each) or each.outpoint in spenders or each.output_index in staged)
    }
    ours_msat = sum(each.sat for each in limbo.values()) * SAT
    missing_msat, (cost_sat, trimmed_msat) = owned_msat(ch) - ours_msat, _costs(ch, spent)
    fee_msat = _fee_msat(missing_msat, cost_sat) if ch.is_opener else 0
    text = CLOSES.get(spent.kind, "force close by the peer") + f"; {ours_msat // SAT:,} sat to sweep"
    entries = [
        entry(LedgerEntryKind.CLOSE, text, channels_msat=-fee_msat, fee_msat=fee_msat),
        *_remainder(ch, entry, missing_msat - fee_msat, trimmed_msat),
    ]
    limbo |= {
        (each.txid, each.output_index): LimboOutput(ch, SECOND_STAGE, each.sat) for each in spent.second
    }
    unswept = [each for outpoint, each in _without_wallet(spent, limbo) if outpoint not in spenders]
    left_msat = ours_msat + sum(each.channels_msat for each in unswept)
    return CloseAccounting((*entries, *unswept), limbo, left_msat)


def _without_wallet(
    spent: FundingSpend, limbo: Mapping[Outpoint, LimboOutput]
) -> Iterator[tuple[Outpoint, OnChainEntry]]:
    """The entry for each output's outcome, for use where no wallet transaction spent it."""
    staged = {(spent.txid, each.from_output): each for each in spent.second}
    heights = {(spent.txid, index): height for index, height in spent.outputs.items()}
    heights |= {(each.txid, each.output_index): each.spent_height for each in spent.second}
    for outpoint, held in limbo.items():
        entry = partial(
            OnChainEntry, txid=outpoint[0], channels=(held.channel,), channels_msat=-held.sat * SAT
        )
        if (second := staged.get(outpoint)) is not None:
            fee_msat = (held.sat - second.sat) * SAT
            paid = partial(entry, txid=second.txid, channels_msat=-fee_msat, fee_msat=fee_msat)
            yield (
                outpoint,
                paid(LedgerEntryKind.SWEEP, f"HTLC transaction for {held.name}", height=second.height),
            )
        elif height := heights.get(outpoint):
            yield (
                outpoint,
                entry(LedgerEntryKind.LOST, f"{held.name}, spent to another wallet", height=height),
            )
        elif held.channel.phase is ChannelLifecycle.CLOSED:
            yield (
                outpoint,
                entry(LedgerEntryKind.DUST, f"{held.name}, not worth its sweep fee", height=spent.height),
            )


def _fee_msat(missing_msat: int, most_sat: int) -> int:
    return max(0, min(missing_msat // SAT, most_sat)) * SAT


def _remainder(
    ch: Channel, entry: partial[OnChainEntry], missing_msat: int, trimmed_msat: int
) -> Iterator[OnChainEntry]:
    """The entry for the difference between our balance and our outputs that the fee does not explain."""
    dust_limit_msat = max(ch.local.dust_limit_sat, ch.remote.dust_limit_sat) * SAT
    if not missing_msat:
        return
    if ch.spent is not None and ch.spent.kind == "revoked" and missing_msat < 0:
        kind, text = LedgerEntryKind.PENALTY, "the peer's balance, forfeited by its revoked commitment"
    elif missing_msat < 0:
        kind, text = LedgerEntryKind.RECOVERY, "paid by the close beyond the recorded balance"
    elif missing_msat < SAT:
        kind, text = LedgerEntryKind.DUST, "millisatoshis, which no on-chain output can hold"
    elif missing_msat <= trimmed_msat + dust_limit_msat + len(ch.offered) * SAT + len(ch.received) * SAT:
        kind, text = LedgerEntryKind.DUST, "trimmed HTLCs, a balance below the dust limit, or millisatoshis"
    else:
        kind, text = LedgerEntryKind.LOST, "recorded balance that the close did not pay"
    yield entry(kind, text, channels_msat=-missing_msat)


def _costs(ch: Channel, spent: FundingSpend) -> tuple[int, int]:
    """The commitment's fee with its anchors in sat, and the msat of our HTLCs that were too small for an output."""
    commits = {"local": ch.local_commit, "remote": ch.remote_commit, "remote_next": ch.remote_next}
    if (commit := commits.get(spent.kind)) is None:  # its feerate and HTLCs are unknown
        anchors = {p2wsh(anchor(party.funding_pubkey)) for party in (ch.local, ch.remote)}
        return ch.funding_sat - sum(
            each.sat for each in parse(spent.tx).outputs if each.script not in anchors
        ), 0
    local, states = spent.kind == "local", views.UNREVOKED if spent.kind == "remote" else views.SIGNED
    limits = views.dust(ch, local=local, feerate_per_kw=commit.feerate_per_kw)
    offered, received = views.select(ch, states, local=local)
    small_offered = [htlc for htlc in offered if htlc.amount_msat < limits.offered_msat]
    small_received = [htlc for htlc in received if htlc.amount_msat < limits.received_msat]
    untrimmed = len(offered) + len(received) - len(small_offered) - len(small_received)
    ours = [htlc for htlc in small_offered if not isinstance(htlc.resolution, FulfillResolution)]
    ours += [htlc for htlc in small_received if isinstance(htlc.resolution, FulfillResolution)]
    return opener_cost_sat(ch.form, commit.feerate_per_kw, untrimmed), sum(htlc.amount_msat for htlc in ours)
