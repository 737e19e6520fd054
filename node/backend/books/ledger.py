"""The on-chain side of the accounts, derived from the wallet's transactions and the channels as they are now.

Nothing is stored, so a restart, a reorg, a replaced transaction and an older database need no care.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from node.accounting.closes import OUTPUTS, LimboOutput, Outpoint, close
from node.accounting.entries import LedgerEntryKind, OnChainEntry, distinct
from node.backend.books.splices import SpliceRecord, splice_record
from node.bitcoin.scripts import anchor
from node.bitcoin.transaction import TxIn
from node.bitcoin.wallet_transaction import WalletTransaction
from node.channel.fundings import current
from node.channel.model import OPENING, SAT, Channel, ChannelLifecycle
from node.channel.onchain.claims import ClaimableOutput, spendable_balance


class OnChainLedger:
    """Builds the entries. `index` the wallet's transactions, add every channel, and then add those transactions."""

    def __init__(self) -> None:
        self.entries: list[OnChainEntry] = []
        self.channels_msat = 0  # ours in open channels and in limbo, after all entries
        self._txids: dict[bytes, WalletTransaction] = {}
        self._shared = set[bytes]()  # txids of splices and dual-funded opens
        self._spenders: dict[Outpoint, WalletTransaction] = {}
        self._fundings: dict[Outpoint, Channel] = {}
        self._limbo: dict[Outpoint, LimboOutput] = {}
        self._anchors: dict[bytes, Channel] = {}  # by witness script
        self._zero_fee: dict[
            bytes, Channel
        ] = {}  # by the txids of their commitments, whose anchors have no key

    def index(self, known: WalletTransaction) -> None:
        self._txids[known.tx.txid] = known
        for each in known.tx.inputs:
            self._spenders[each.outpoint] = known

    def _own_sat(self, spent: TxIn) -> int | None:
        parent = self._txids.get(spent.txid)
        return parent.tx.outputs[spent.vout].sat if parent is not None and spent.vout in parent.ours else None

    def time_s(self, txid: bytes) -> int | None:
        """When the wallet first saw it."""
        return known.time_s if (known := self._txids.get(txid)) else None

    def may_concern_channel(self, known: WalletTransaction) -> bool:
        """False for a withdrawal or a transfer."""
        tx = known.tx
        return any(self._own_sat(each) is None or each.outpoint in self._limbo for each in tx.inputs) or any(
            (tx.txid, index) in self._fundings for index in range(len(tx.outputs))
        )

    def add_channel(
        self, ch: Channel, claims: Sequence[ClaimableOutput], splices: Sequence[SpliceRecord] = ()
    ) -> None:
        """`claims`: all our outputs of its commitment, spent or not. `splices` led to its current funding."""
        opened = (
            replace(ch, funding=splices[0].previous, funding_sat=splices[0].previous_sat) if splices else ch
        )
        funding = opened.funding
        if (
            funding is None
            or ch.funding is None
            or ch.phase in OPENING
            or ch.phase is ChannelLifecycle.FORGOTTEN
            or ch.is_pending_inbound
        ):
            return
        # of a dual-funded open, the wallet may have another RBF attempt than the newest
        attempts = (funding, *(each.info for each in ch.splicing.inactive if not each.index))
        paid = next((self._txids[each.txid] for each in attempts if each.txid in self._txids), None)
        is_from_wallet = ch.is_opener and funding.txid in self._txids
        if ch.contributed_sat and paid is None and not funding.height:
            return
        if (
            ch.is_opener
            and ch.contributed_sat is None
            and not (is_from_wallet or funding.height or ch.is_recovered)
        ):
            return  # the funding transaction is not in the mempool: the wallet has not paid
        self._fundings[funding.txid, funding.output_index] = opened
        self._fundings.setdefault((ch.funding.txid, ch.funding.output_index), ch)
        self._anchors[anchor(ch.local.funding_pubkey)] = ch
        if ch.contributed_sat is None:
            self.entries += _opening(opened, is_from_wallet=is_from_wallet)
        else:
            self._add_dual_funding(opened, ch.contributed_sat, paid)
        heights = (*(each.previous.height for each in splices[1:]), ch.funding.height)
        for splice, height in zip(splices, heights, strict=False):
            self._add_splice(ch, splice, height)
        self._add_pending_splice(ch)
        closed = close(ch, claims, self._spenders)
        self.entries += closed.entries
        self.channels_msat += closed.left_msat
        self._limbo |= closed.limbo
        if ch.form.is_zero_fee:
            commitments = (ch.spent, ch.local_commit, ch.remote_commit, ch.remote_next)
            self._zero_fee |= {each.txid: ch for each in commitments if each is not None}
            if (own := spendable_balance(ch)) is not None:  # a CPFP child may spend it before it confirms
                self._limbo.setdefault(own.outpoint, LimboOutput(ch, OUTPUTS[own.what], own.sat))

    def _add_dual_funding(self, ch: Channel, contributed_sat: int, paid: WalletTransaction | None) -> None:
        """Our fee is what left the wallet beyond our contribution."""
        assert ch.funding is not None
        txid, height, wallet_msat = ch.funding.txid, ch.funding.height or ch.funding.first_height, 0
        if paid is not None:
            txid, height, wallet_msat = paid.tx.txid, paid.height, self._wallet_msat(paid)
            self._shared.add(txid)
        entry = partial(OnChainEntry, txid=txid, height=height, channels=(ch,))
        text = f"dual-funded channel of {ch.funding_sat:,} sat" + (
            "" if ch.is_opener else ", opened by the peer"
        )
        ours_msat = contributed_sat * SAT
        fee_msat = max(0, -wallet_msat - ours_msat)
        self.entries.append(
            entry(
                LedgerEntryKind.OPEN,
                text,
                wallet_msat=wallet_msat,
                channels_msat=ours_msat,
                fee_msat=fee_msat,
            )
        )
        self.entries += _push(ch, entry)

    def _add_pending_splice(self, ch: Channel) -> None:
        """The candidate that a block or the wallet has. The channel's balance does not include it yet."""
        for each in ch.splicing.candidates:
            splice = splice_record(current(ch), each)
            if splice is not None and (each.info.height or splice.txid in self._txids):
                self._add_splice(ch, splice, each.info.height)
                self.channels_msat += splice.local_sat * SAT
                self._spenders.pop(
                    (splice.previous.txid, splice.previous.output_index), None
                )  # it is no close
                return

    def _add_splice(self, ch: Channel, splice: SpliceRecord, height: int) -> None:
        self._shared.add(splice.txid)
        known = self._txids.get(splice.txid)
        height = height if known is None else known.height
        entry = partial(OnChainEntry, txid=splice.txid, height=height, channels=(ch,))
        ours = set() if known is None else {known.tx.outputs[n].script for n in known.ours}
        elsewhere = [each for each in splice.paid if each.script not in ours]
        channels_msat = (splice.local_sat + sum(each.sat for each in elsewhere)) * SAT
        wallet_msat = 0 if known is None else self._wallet_msat(known)
        # what the wallet gets beyond our own part, the peer has paid to it
        deposit_msat = 0 if known is None else max(0, wallet_msat + channels_msat + splice.fee_sat * SAT)
        self.entries.append(
            entry(
                LedgerEntryKind.SPLICE,
                f"channel resized from {splice.previous_sat:,} to {splice.capacity_sat:,} sat",
                wallet_msat=wallet_msat - deposit_msat,
                channels_msat=channels_msat,
                fee_msat=splice.fee_sat * SAT,
            )
        )
        if deposit_msat:
            script = min(ours - {each.script for each in splice.paid} or ours)
            text = "on-chain deposit, paid by the peer's part of a splice"
            self.entries.append(entry(LedgerEntryKind.DEPOSIT, text, wallet_msat=deposit_msat, script=script))
        text = "spliced out to an address outside the wallet"
        self.entries += (
            entry(LedgerEntryKind.WITHDRAWAL, text, channels_msat=-each.sat * SAT, script=each.script)
            for each in elsewhere
        )

    def _wallet_msat(self, known: WalletTransaction) -> int:
        return (known.sat - sum(self._own_sat(each) or 0 for each in known.tx.inputs)) * SAT

    def add_transaction(self, known: WalletTransaction) -> None:
        if known.tx.txid in self._shared:
            return
        if not any(each.outpoint in self._fundings for each in known.tx.inputs):  # else it is a close
            self.entries += self._of_transaction(known)

    def _of_transaction(self, known: WalletTransaction) -> list[OnChainEntry]:
        tx = known.tx
        entry = partial(OnChainEntry, txid=tx.txid, height=known.height)
        wallet_msat = self._wallet_msat(known)
        swept = {n: self._limbo[i.outpoint] for n, i in enumerate(tx.inputs) if i.outpoint in self._limbo}
        if swept:
            return [self._sweep(known, swept, wallet_msat)]
        foreign = [each for each in tx.inputs if self._own_sat(each) is None]
        witnessed = (each.witness[-1] for each in foreign if each.witness)
        keyed = [self._anchors[each] for each in witnessed if each in self._anchors]
        shared = [self._zero_fee[each.txid] for each in foreign if each.txid in self._zero_fee]
        if bumped := distinct(keyed + shared * (len(foreign) < len(tx.inputs))):
            text = "fee bump of a force close, less the anchor that it spends"
            fee_msat = max(0, -wallet_msat)
            return [
                entry(LedgerEntryKind.CPFP, text, wallet_msat=wallet_msat, fee_msat=fee_msat, channels=bumped)
            ]
        if foreign and wallet_msat >= 0:
            script = tx.outputs[min(known.ours, default=0)].script
            return [
                entry(LedgerEntryKind.DEPOSIT, "on-chain deposit", wallet_msat=wallet_msat, script=script)
            ]
        if foreign:
            text = "a transaction with inputs of others; its fee is unknown"
            return [entry(LedgerEntryKind.WITHDRAWAL, text, wallet_msat=wallet_msat)]
        first, *others = [*self._payments(known)] or [
            entry(LedgerEntryKind.TRANSFER, "between the wallet's own addresses")
        ]
        fee_msat = sum(each.wallet_msat for each in (first, *others)) - wallet_msat
        return [replace(first, wallet_msat=first.wallet_msat - fee_msat, fee_msat=fee_msat), *others]

    def _payments(self, known: WalletTransaction) -> Iterator[OnChainEntry]:
        """One for each output that leaves the wallet."""
        for index, output in enumerate(known.tx.outputs):
            entry = partial(
                OnChainEntry, txid=known.tx.txid, height=known.height, wallet_msat=-output.sat * SAT
            )
            ch = self._fundings.get((known.tx.txid, index))
            if ch is not None and ch.is_opener:
                text = f"channel of {ch.funding_sat:,} sat"
                yield entry(LedgerEntryKind.OPEN, text, channels_msat=output.sat * SAT, channels=(ch,))
            elif index not in known.ours:
                yield entry(LedgerEntryKind.WITHDRAWAL, "on-chain payment", script=output.script)

    def _sweep(
        self, known: WalletTransaction, swept: dict[int, LimboOutput], wallet_msat: int
    ) -> OnChainEntry:
        """`swept`: by input index."""
        staged_sat = sum(
            known.tx.outputs[index].sat for index, each in swept.items() if each.has_second_stage
        )
        channels_msat = (staged_sat - sum(each.sat for each in swept.values())) * SAT
        self.channels_msat += channels_msat
        names = ", ".join(dict.fromkeys(each.name for each in swept.values()))
        return OnChainEntry(
            LedgerEntryKind.SWEEP,
            f"HTLC transaction for {names}"
            if staged_sat
            else f"sweep of {names}; {known.sat:,} sat to the wallet",
            known.tx.txid,
            known.height,
            wallet_msat=wallet_msat,
            channels_msat=channels_msat,
            fee_msat=max(0, -wallet_msat - channels_msat),
            channels=distinct(each.channel for each in swept.values()),
        )


def _opening(ch: Channel, *, is_from_wallet: bool) -> Iterator[OnChainEntry]:
    """All but what the wallet paid."""
    assert ch.funding is not None
    height = ch.funding.height or (0 if is_from_wallet else ch.funding.first_height)
    entry = partial(OnChainEntry, txid=ch.funding.txid, height=height, channels=(ch,))
    size, funded_msat = f"channel of {ch.funding_sat:,} sat", ch.funding_sat * SAT
    if not ch.is_opener:
        yield entry(LedgerEntryKind.OPEN, f"{size}, opened by the peer")
    elif not is_from_wallet:
        yield entry(LedgerEntryKind.OPEN, f"{size}, funded by another wallet", channels_msat=funded_msat)
    if ch.is_recovered and ch.is_opener:
        text = "restored from a static channel backup; the balance is unknown until the peer closes"
        yield entry(LedgerEntryKind.RECOVERY, text, channels_msat=-funded_msat)
    else:
        yield from _push(ch, entry)


def _push(ch: Channel, entry: Callable[..., OnChainEntry]) -> Iterator[OnChainEntry]:
    if ch.push_msat and ch.is_opener:
        yield entry(LedgerEntryKind.PUSH, "given to the peer at the open", channels_msat=-ch.push_msat)
    elif ch.push_msat:
        yield entry(LedgerEntryKind.PUSH, "given by the peer at the open", channels_msat=ch.push_msat)
