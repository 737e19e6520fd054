"""Records a run's payments and other transfers, from which the expected final balances follow."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping
from collections.abc import Set as AbstractSet
from typing import NamedTuple

from lnsim.chain.close_outputs import SpentHtlcOutput
from lnsim.process.api_client import CallableNode, CallFailed, calls
from lnsim.scenario.workloads import HUB
from node.crypto.hashes import ripemd160
from node.schema.payments import PaymentInfo, PaymentOutcome

PAID_ONCE = "no payee of a withdrawal is paid twice"
TOTALS = ("sent_msat", "sent_fees_msat", "received_msat", "forward_fees_msat")


class LateOutcome(NamedTuple):
    """What a payer says later of a payment whose call broke off."""

    status: str  # settled, failed or unknown
    fee_msat: int = 0
    parts: int = 1
    reason: str = ""
    duration_s: float | None = None  # only our own nodes tell


NEVER_SENT, UNKNOWN = LateOutcome("failed", duration_s=0.0), LateOutcome("unknown", duration_s=0.0)


class UnansweredPayment(NamedTuple):
    """A payment whose call broke off. `record` is called once, with what its payer says of it later."""

    payee: str
    amount_msat: int
    payment_hash: str  # empty for a keysend or an offer, whose hash was in the lost answer
    record: Callable[[LateOutcome], None]

    @property
    def key(self) -> str:
        return self.payment_hash or f"{self.payee} {self.amount_msat}"


class ExpectedBalances:
    """Shared by all workloads that move funds. Nodes, including the hub, are keyed by name."""

    def __init__(
        self, nodes: Mapping[str, CallableNode], node_ids: Mapping[str, str], *, hub_alone: bool = True
    ) -> None:
        """`hub_alone`: only the hub forwards. Otherwise it is unknown which node earned a payment's fees."""
        self.nodes = nodes
        self.node_ids = node_ids
        self.names = {node_id: name for name, node_id in node_ids.items()}
        self.hub_alone = hub_alone
        self.has_guests = False  # outside nodes may have made unknown payments through these
        self.earned_msat = 0  # in fees, by nodes that don't say how much of it each
        self.moved_msat: Counter[str] = Counter()
        self._totals: defaultdict[str, Counter[str]] = defaultdict(Counter)  # for `totals`
        self.withheld_msat: dict[str, int] = {}  # by payment hash: what the hub keeps for a JIT channel
        self.opened: set[str] = set()  # ids of channels that the run itself opened,
        self.closed: set[str] = set()  # and of those that it closed,
        self.forced: dict[str, str] = {}  # the force-closed ones: the peer, by channel id
        self.stakes_msat: Counter[str] = Counter()  # of breaching peers: their balances at the breach
        self._breaches: dict[str, tuple[str, int, Collection[str]]] = {}
        self.returnable_msat: Counter[str] = Counter()  # by payer: parts that may have come back, see below
        self.repeated_msat: Counter[str] = Counter()  # by payee: what may have come again, see below
        self.contested: dict[str, str] = {}  # the attacker of each contested payment, by its hash
        self.promised: list[str] = []  # payment hashes of invoices that the node under test has made
        self.skipped_s = 0.0  # by which the nodes' clocks are ahead of the run's
        self._kept_until_s: dict[str, float] = {}  # by payment hash, where unpaid invoices are deleted
        self.offers: dict[str, str] = {}  # whose each offer of the run is, by its id
        self.first_path_payers: set[str] = set()  # they request an invoice once, as Core Lightning does
        self.offer_payments: dict[str, tuple[str, int]] = {}  # offer id and msat of the settled, by hash
        self.unclaimed: list[tuple[str, int]] = []  # payer and msat of what was paid downstream alone
        self.withdrawals: dict[str, str] = {}  # the peer that the hub paid on-chain, by address
        self.replaced_withdrawals: set[str] = set()  # addresses that the hub reported as unpaid for good
        self.deposits: dict[str, tuple[str, int]] = {}  # payer and sat, by txid; each counts if it confirms
        self.has_funded = self.has_migrated = False  # the hub was told to
        self.negotiators: set[str] = set()  # nodes that have spliced, or opened a dual-funded channel
        self.unfunded: set[str] = set()  # channels whose funding was double-spent
        self.judged: set[str] = set()  # payment hashes of HTLCs that the oracle found claimed late, or never
        self.recoverable_msat: int | None = None  # after a data loss: the least that the hub must end with
        self.cancelled_blindly: set[str] = set()  # hold invoices that a restored database has as open
        self.violations: dict[str, list[str]] = {}  # by invariant: what workloads found as they ran
        self.first_block: int | None = None  # from which on fees are counted
        self._known: dict[str, set[str]] = defaultdict(set)  # payment hashes, by payer
        self._unknown: set[str] = set()  # payers with payments whose outcome is unknown
        # by payer and key
        self._unanswered: dict[str, dict[str, list[UnansweredPayment]]] = defaultdict(dict)
        self._settled: set[str] = set()  # payment hashes
        self._failed: dict[str, tuple[str, str]] = {}  # payer and payee, by payment hash

    @property
    def touched_the_chain(self) -> bool:
        by_wallet = self.withdrawals or self.deposits or self.has_funded or self.has_migrated
        return bool(self.opened or self.closed or by_wallet or self.withheld_msat or self.negotiators)

    def invoiced(self, payment_hash: str, kept_s: float | None) -> None:
        """The node under test made an invoice. Unless it is paid, it may be deleted after `kept_s`."""
        self.promised.append(payment_hash)
        if kept_s is not None:
            self._kept_until_s[payment_hash] = self._now_s() + kept_s

    def may_be_deleted(self, payment_hash: str) -> bool:
        until_s = self._kept_until_s.get(payment_hash)
        return until_s is not None and until_s <= self._now_s() and payment_hash not in self._settled

    def _now_s(self) -> float:
        return asyncio.get_running_loop().time() + self.skipped_s

    def settled(self, payer: str, payee: str, amount_msat: int, fee_msat: int, payment_hash: str) -> None:
        self._known[payer].add(payment_hash)
        self._settled.add(payment_hash)
        withheld_msat = self.withheld_msat.get(payment_hash, 0)
        self._move(payer, payee, amount_msat - withheld_msat, fee_msat + withheld_msat)
        self._totals[payer].update(sent_msat=amount_msat, sent_fees_msat=fee_msat)
        self._totals[payee].update(received_msat=amount_msat - withheld_msat)
        if self.hub_alone:
            self._totals[HUB].update(forward_fees_msat=fee_msat + withheld_msat)

    def book(self, payer: str, payee: str, amount_msat: int, result: PaymentOutcome | PaymentInfo) -> bool:
        """Record the payer's result of a payment. Returns whether it has settled."""
        if result["status"] != "settled":
            self.failed(payer, payee, result["payment_hash"])
            return False
        self.settled(payer, payee, amount_msat, int(result["fee_msat"] or 0), result["payment_hash"])
        if isinstance(offer_id := result.get("offer_id"), str) and offer_id in self.offers:
            self.offer_payments[result["payment_hash"]] = offer_id, amount_msat
        return True

    def payee_of(self, payment: PaymentInfo) -> str:
        """The payee's name, or an empty string.

        For a blinded offer, the payer's `destination` is not a node id.
        """
        return self.offers.get(payment.get("offer_id") or "") or self.names.get(payment["destination"], "")

    def overpaid(self, payee: str, msat: int) -> None:
        """Record an amount that the payer counts as a fee but the payee received: a blinded path's fee rounds up."""
        self.moved_msat[payee] += msat
        self._totals[payee].update(received_msat=msat)
        if self.hub_alone:
            self.moved_msat[HUB] -= msat
            self._totals[HUB].update(forward_fees_msat=-msat)
        else:
            self.earned_msat -= msat

    def totals(self, name: str) -> dict[str, int]:
        """A node's expected totals from the run's settled payments, by the field names of its daily totals."""
        known = TOTALS if self.hub_alone else TOTALS[:-1]  # of a network, balances show who earned what
        return {field: self._totals[name][field] for field in known}

    def earned(self, name: str, fees_msat: int) -> None:
        """Record the forwarding fees that a node reports. Its balance must then show them exactly."""
        self.moved_msat[name] += fees_msat
        self.earned_msat -= fees_msat

    def failed(self, payer: str, payee: str, payment_hash: str) -> None:
        self._known[payer].add(payment_hash)
        self._failed[payment_hash] = payer, payee

    def unknown(self, payer: str, payment: UnansweredPayment | None = None) -> None:
        """Record a payment whose call broke off. Its outcome is looked up at the end."""
        self._unknown.add(payer)
        if payment is not None:
            self._unanswered[payer].setdefault(payment.key, []).append(payment)

    def give_up_unanswered(self) -> None:
        """Record as unknown the payments whose payers were not asked, or could not tell."""
        for payer in list(self._unanswered):
            self._end_unanswered(payer, UNKNOWN)

    def take_unanswered(self, payer: str) -> list[UnansweredPayment]:
        """The caller must record the outcome of each."""
        return [payment for alike in self._unanswered.pop(payer, {}).values() for payment in alike]

    def has_unanswered(self, payer: str) -> bool:
        return any(self._unanswered.get(payer, {}).values())

    def _end_unanswered(self, payer: str, outcome: LateOutcome) -> None:
        for payment in self.take_unanswered(payer):
            payment.record(outcome)

    def pushed(self, opener: str, msat: int) -> None:
        """Record a transfer from a peer to the node under test, as `push_msat` or on-chain."""
        self.moved_msat[opener] -= msat
        self.moved_msat[HUB] += msat

    def force_closed(self, peer: str, channel_id: str) -> None:
        self.closed.add(channel_id)
        self.forced[channel_id] = peer

    def cheated(
        self, cheater: str, channel_id: str, stake_msat: int, txid: str, unsettled: Collection[str] = ()
    ) -> None:
        """Record a breach with this commitment. `unsettled`: the hashes of the channel's HTLCs to the cheater."""
        self.force_closed(cheater, channel_id)
        self.stakes_msat[cheater] += stake_msat
        self._breaches[txid] = cheater, stake_msat, unsettled

    def drop_unconfirmed_breaches(self, mined: AbstractSet[str]) -> None:
        """Forget the breaches whose revoked commitment never confirmed, because a newer one did."""
        for txid in sorted(self._breaches.keys() - mined):
            cheater, stake_msat, _ = self._breaches.pop(txid)
            self.stakes_msat[cheater] -= stake_msat
        self.stakes_msat += Counter()  # without those that have nothing at stake

    def seized_msat(self, odd_msat: Mapping[str, int]) -> int:
        """The penalties that breaching peers paid, out of the differences that payments do not explain."""
        return -sum(odd_msat[name] for name in self.stakes_msat)

    def lost_data(self, settled_msat: int) -> None:
        """The hub has lost its database while it had this much in its wallet and settled in its channels."""
        self.recoverable_msat = settled_msat + self._hub_sent_msat

    @property
    def _hub_sent_msat(self) -> int:
        return self._totals[HUB]["sent_msat"] + self._totals[HUB]["sent_fees_msat"]

    def recovery_floor_msat(self) -> int | None:
        """What is recoverable, less what the hub has paid since; None without a data loss."""
        return None if self.recoverable_msat is None else self.recoverable_msat - self._hub_sent_msat

    async def learn_withdrawals(self) -> None:
        """Read what arrived from the receiving wallets, since a `withdraw` call that failed may have been executed."""
        for address, peer in self.withdrawals.items():
            shown = await calls(self.nodes[peer]).transactions()
            paid = [each for each in shown if address in each["addresses"] and each["confirmations"] > 0]
            self.pushed(peer, -1_000 * sum(each["sat"] for each in paid))
            violations = self.violations.setdefault(PAID_ONCE, [])
            if len(paid) > 1:
                violations.append(f"{HUB}: {len(paid)} versions of one withdrawal have confirmed")
            elif paid and address in self.replaced_withdrawals:
                violations.append(
                    f"{HUB}: reported a withdrawal as replaced, and then its version {paid[0]['txid'][:8]} "
                    "confirmed: whoever pays again pays twice"
                )

    async def learn_unclaimed(self, taken: Collection[SpentHtlcOutput] = ()) -> None:
        """After a force close, a payer may report a failure for a payment that arrived. Ask payee and chain."""
        for payment_hash, (payer, payee) in self._failed.items() if self.forced else ():
            # if another attempt with this hash settled, the received amount belongs to that one
            if payment_hash in self._settled or (payee == HUB and payment_hash in self.judged):
                continue
            # the hub learns the outcome from downstream, so only an on-chain claim can excuse it
            if payer == HUB:
                amount_msat = self._on_chain_msat(payment_hash, payee, taken, with_preimage=True)
            else:
                amount_msat = await self._arrived_msat(payment_hash, payee, taken)
            if amount_msat:
                self.unclaimed.append((payer, amount_msat))
                self.moved_msat[HUB] -= amount_msat
                self.moved_msat[payee] += amount_msat
        for payment_hash, payee in self.contested.items():
            if payment_hash not in self._failed:  # paid, and yet taken back: a late preimage may lose
                lost_msat = self._on_chain_msat(payment_hash, payee, taken, with_preimage=False)
                self.moved_msat[HUB] += lost_msat
                self.moved_msat[payee] -= lost_msat
        for name in sorted(self.nodes.keys() - {HUB}) if self.forced else ():
            await self._learn_returnable(name)

    async def _arrived_msat(self, payment_hash: str, payee: str, taken: Collection[SpentHtlcOutput]) -> int:
        """The amount that the payee received. For HTLCs in a closed channel, the chain decides."""
        on_chain_msat = self._on_chain_msat(payment_hash, payee, taken, with_preimage=True)
        if any(payee == cheater and payment_hash in hashes for cheater, _, hashes in self._breaches.values()):
            return on_chain_msat  # its invoice may say paid, but the penalty took the HTLC
        try:
            received = await calls(self.nodes[payee]).received(payment_hash=payment_hash)
        except CallFailed:
            return on_chain_msat  # nothing came that its node knows of
        if not received["paid"]:
            return on_chain_msat
        return int(received["received_msat"]) + min(int(received["stranded_msat"]), on_chain_msat)

    def _on_chain_msat(
        self, payment_hash: str, payee: str, taken: Collection[SpentHtlcOutput], *, with_preimage: bool
    ) -> int:
        """The value of this hash's HTLC spends in the payee's channels.

        0 for a breacher, who lost the whole channel.
        """
        wanted = ripemd160(bytes.fromhex(payment_hash))
        found = (
            each.sat
            for each in taken
            if (each.payment_hash160, each.with_preimage) == (wanted, with_preimage)
            and self.forced.get(each.channel_id) == payee
            and payee not in self.stakes_msat
        )
        return 1_000 * sum(found)

    async def _learn_returnable(self, payer: str) -> None:
        """Compute the tolerances for trimmed HTLCs of settled multi-part payments.

        One part reveals the preimage, and another may be refunded: it was trimmed from the commitment that
        closed the payee's channel, and went to fees. A part that was trimmed from the payer's own commitment
        fails at once, and is sent again. The payee of a keysend, which has no invoice to mark as paid, then
        receives it twice.
        """
        for found in await calls(self.nodes[payer]).payments(count=MAX_ASKED):
            if found["status"] == "settled" and found["parts"] > 1:
                most_msat = (found["parts"] - 1) * MAX_TRIMMED_MSAT
                self.returnable_msat[payer] += min(most_msat, found["amount_msat"] + found["fee_msat"])
                payee = self.payee_of(found)
                if found["amount_msat"] <= MAX_TRIMMED_MSAT and await self._is_keysend(payee, found):
                    self.repeated_msat[payee] += (found["parts"] - 1) * found["amount_msat"]

    async def _is_keysend(self, payee: str, payment: PaymentInfo) -> bool:
        if payee not in self.nodes:
            return False
        try:
            received = await calls(self.nodes[payee]).received(payment_hash=payment["payment_hash"])
        except CallFailed:
            return False
        return bool(received["keysend"])

    async def learn_unknown(self) -> int:
        """Ask the payers about payments without a result. Returns how many of them had settled."""
        learnt = 0
        for payer in sorted(self._unknown):
            node = calls(self.nodes[payer])
            page = await node.payments(count=MAX_ASKED)
            learnt += self._learn_page(payer, page, is_newest=True)
            while len(page) == MAX_ASKED and "number" in page[0] and self.has_unanswered(payer):
                page = await node.payments(before=min(info["number"] for info in page), count=MAX_ASKED)
                learnt += self._learn_page(payer, page, is_newest=False)
            is_complete = len(page) < MAX_ASKED and (payer != HUB or self.recoverable_msat is None)
            self._end_unanswered(payer, NEVER_SENT if is_complete else UNKNOWN)
        self._unknown.clear()
        return learnt

    async def learn_by_hash(self, payer: str) -> None:
        """As `learn_unknown`, for a payer that others use too. It books nothing, and leaves what has no hash."""
        page = await calls(self.nodes[payer]).payments(count=MAX_ASKED)
        infos, unanswered = {info["payment_hash"]: info for info in page}, self._unanswered[payer]
        for payment_hash in [key for key, alike in unanswered.items() if alike and alike[0].payment_hash]:
            if (info := infos.get(payment_hash)) is None:
                outcome = NEVER_SENT if len(page) < MAX_ASKED else UNKNOWN
            else:
                outcome = _late_outcome(info) if info["status"] in ("settled", "failed") else UNKNOWN
            for payment in unanswered.pop(payment_hash):
                payment.record(outcome)

    def _learn_page(self, payer: str, page: list[PaymentInfo], *, is_newest: bool) -> int:
        """Older pages may reach back before the run, so only unanswered payments are taken from them."""
        learnt, unanswered = 0, self._unanswered[payer]
        for info in page:
            if info["payment_hash"] in self._known[payer]:
                continue
            is_final = info["status"] in ("settled", "failed")
            if not is_final and self.recoverable_msat is None:
                raise CallFailed(f"{payer}: payment {info['payment_hash'][:8]} has no end")
            alike = unanswered.get(info["payment_hash"]) or unanswered.get(
                f"{self.payee_of(info)} {info['amount_msat']}"
            )
            if is_final and (alike or is_newest):  # an older database may never learn how it ended
                payee = self.payee_of(info) or self.names[info["destination"]]
                learnt += self.book(payer, payee, info["amount_msat"], info)
            if alike:
                alike.pop(0).record(_late_outcome(info) if is_final else UNKNOWN)
        return learnt

    def _move(self, payer: str, payee: str, amount_msat: int, fee_msat: int) -> None:
        self.moved_msat[payer] -= amount_msat + fee_msat
        self.moved_msat[payee] += amount_msat
        if self.hub_alone:
            self.moved_msat[HUB] += fee_msat
        else:
            self.earned_msat += fee_msat


def _late_outcome(info: PaymentInfo) -> LateOutcome:
    """The adapter of another implementation lists fewer fields."""
    ended_s = info.get("ended_s")
    duration_s = None if ended_s is None else ended_s - info["begun_s"]
    return LateOutcome(
        info["status"], info["fee_msat"] or 0, info.get("parts") or 1, info.get("reason") or "", duration_s
    )


# BOLT 3, without anchors: the dust limit, and the fee of an HTLC transaction while fees are high
MAX_TRIMMED_MSAT = 11_000_000
MAX_ASKED = 10_000  # the newest payments of a node: what its API gives at most
