"""Keeps the running totals for `node.payment.exposure`, and asks it before each forward and each preimage.

A decision touches only its own channels. `recount` derives all totals anew from the channels, so a restart, a block
and a change of the wallet are one case. The node's own payments have no deadline, and are not counted.
"""

import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice

from node.backend.chain.chain_health import ChainHealth
from node.backend.chain.stress.losses import HtlcLoss, RecentLosses
from node.backend.chain.wallet.reserve import AnchorReserve
from node.backend.channels.channels import ChannelRecord, ChannelRegistry
from node.backend.channels.summary import Trait
from node.backend.store.journal import Journal
from node.channel.limits import is_far_below_estimate
from node.channel.model import SAT, Channel, FulfillResolution, Htlc, UpdateState
from node.config.exposure import NODE_LIMIT_FACTOR, ExposureConfig
from node.feebump.claim_fees import fee_sat
from node.feebump.fee_inputs import P2WPKH_INPUT_WEIGHT
from node.feebump.planner.model import FeeReservation
from node.payment import exposure
from node.payment.exposure import (
    WALLET_MARGIN_PERCENT,
    Cause,
    ChannelAccount,
    ChannelUsage,
    Decision,
    ExposureRules,
    Leg,
    PeerAccount,
    Refusal,
)
from node.payment.htlc import HtlcKey
from node.wire.ids import ChannelId, NodeId

REFUSAL_ALARM_BLOCKS = 144
MAX_TRIED_CHANNELS = 20  # for an invoice's warning
DEPOSIT_STEP_SAT = 10_000


class HtlcLimit:
    def __init__(
        self,
        journal: Journal,
        channels: ChannelRegistry,
        reserve: AnchorReserve,
        health: ChainHealth,
        paired_htlc: Callable[[HtlcKey], HtlcKey | None],
        height: Callable[[], int],
        config: ExposureConfig,
    ) -> None:
        self._channels = channels
        self._reserve = reserve
        self._health = health
        self._paired_htlc = paired_htlc
        self._height = height
        self._config = config
        self.losses = RecentLosses(journal)
        self.stress_per_kw = 0  # with `stress.limit_htlcs`
        self.rules = self.current_rules()
        self.wallet_sat = 0  # after the fees of its inputs; nothing until the wallet has answered
        self.needed_sat = 0  # of that, for the HTLCs in flight
        self.refusals = Counter[Cause]()
        self._last_refusal: tuple[Refusal, int, int] | None = None  # with the height and the wallet then
        # No peer adds more than its own limit, so one large loss does not stop the others' payments.
        self._node_msat = 0
        self._cpfp_sat: dict[
            ChannelId, int
        ] = {}  # fees of unconfirmed children, which `wallet_sat` still has
        self._spent_sat = 0  # of those, beyond their reservations
        self._costly_peers = set[NodeId]()
        self._once_funded = set[HtlcKey]()  # as of the last recount
        self._peers: dict[NodeId, PeerAccount] = {}
        self._accounts: dict[ChannelId, ChannelAccount] = {}
        # by the first HTLC: the legs, whether they are funded, and the claim's fee
        self._taken: dict[HtlcKey, tuple[Sequence[Leg], bool, int]] = {}
        self._unpaired: dict[
            ChannelId, list[HtlcKey]
        ] = {}  # offered HTLCs that have outlived the received one

    def configure(self, config: ExposureConfig) -> None:
        if config != self._config:
            if not self.is_on:
                self.wallet_sat = self._reserve.wallet_sat or 0  # until the next tick
            self._config, self._last_refusal = config, None
            self.recount()

    @property
    def is_enforced(self) -> bool:
        return bool(self._config.enforce)

    def reserved_sat(self) -> int:
        """What no withdrawal, funding or sold channel may take from the wallet."""
        return self.needed_sat if self._config.enforce else 0

    @property
    def is_on(self) -> bool:
        """Whether decisions depend on the wallet."""
        return bool(self._config.enforce or self.stress_per_kw)

    def current_rules(self) -> ExposureRules:
        config, policy, stress_per_kw = self._config, self._channels.policy, self.stress_per_kw
        peer_msat, estimate_per_kw = policy.max_dust_exposure_msat, policy.close_feerate_per_kw
        is_stress_only = bool(stress_per_kw) and not config.enforce
        wallet_per_kw = max(stress_per_kw, estimate_per_kw * WALLET_MARGIN_PERCENT // 100)
        return ExposureRules(
            peer_msat=peer_msat,
            node_msat=NODE_LIMIT_FACTOR * peer_msat
            if config.max_node_sat is None
            else config.max_node_sat * SAT,
            feerate_per_kw=stress_per_kw if is_stress_only else estimate_per_kw,
            wallet_per_kw=stress_per_kw if is_stress_only else wallet_per_kw,
            trusted_peers=frozenset(map(bytes.fromhex, config.trusted_peers)),
            expects_padding=not is_stress_only,
            requires_wallet=bool(stress_per_kw),
            relays_zero_fee=not self._health.zero_fee_problem,
        )

    # decisions

    def admits(self, key: HtlcKey, outgoing: ChannelId | None = None, out_msat: int = 0) -> bool:
        """Whether this received HTLC may be kept, or forwarded over that channel. If so, it is counted."""
        if self._costly_peers and self._is_with_costly_peer(key, outgoing):
            return False
        return (
            self._take(
                key, outgoing, out_msat, self.wallet_sat - self._reserve.promised_sat - self._spent_sat
            )
            is None
        )

    def _is_with_costly_peer(self, key: HtlcKey, outgoing: ChannelId | None) -> bool:
        """Only new HTLCs are refused for that: those in flight are as enforceable as before."""
        by_id = self._channels.by_id
        htlc = by_id[key.channel_id].channel.received.get(key.htlc_id) if key.channel_id in by_id else None
        for record in (by_id.get(each) for each in (key.channel_id, outgoing) if each):
            if htlc and record and record.node_id in self._costly_peers and not record.channel.is_opener:
                self.note_refusal(Refusal(Cause.CLOSE_FEES, record.node_id, htlc.amount_msat, 0))
                return True
        return False

    def preimage_refusal(self, keys: Iterable[HtlcKey]) -> str:
        """Why the preimage of these HTLCs must not be released now, with the remedy; empty if it may."""
        for key in keys if self._config.enforce else ():
            if (refusal := self._take(key, None, 0, self._wallet_without_margin_sat)) is not None:
                return "; ".join(self.explain(refusal))
        return ""

    def expected_refusal(self, ch: Channel, amount_msat: int, *, is_offered: bool = False) -> Refusal | None:
        """What `exposure.enforce` would say to such an HTLC, also in a channel that is not funded yet."""
        if ch.remote_node_id in self.rules.trusted_peers:
            return None
        account = self._accounts.get(ch.channel_id) if ch.local_commit else None
        legs = [(account or self._new_account(ch), amount_msat, int(is_offered))]
        free_sat = self.wallet_sat - self._reserve.promised_sat - self._spent_sat - self.needed_sat
        return exposure.decide(legs, self._node_msat, free_sat, self.rules, is_limited=True).refusal

    def _take(
        self, key: HtlcKey, outgoing: ChannelId | None, out_msat: int, wallet_sat: int
    ) -> Refusal | None:
        by_id, is_limited = self._channels.by_id, bool(self._config.enforce)
        record, onward = by_id.get(key.channel_id), None if outgoing is None else by_id.get(outgoing)
        if record is None or (htlc := record.channel.received.get(key.htlc_id)) is None:
            return None
        if not is_limited:
            policy = self._channels.policy
            is_limited = is_far_below_estimate(record.channel, policy) or (
                onward is not None and is_far_below_estimate(onward.channel, policy)
            )
            if not (is_limited or self.stress_per_kw):
                return None  # the next recount reports it
        if self._unpaired:
            self._release_unpaired(key.channel_id)
            self._release_unpaired(outgoing)
        legs = self._legs(record.channel, htlc.amount_msat, is_offered=False)
        if onward is not None:
            legs += self._legs(onward.channel, out_msat, is_offered=True)
        if (before := self._taken.get(key)) is not None:
            self.release(key)
        free_sat = wallet_sat - self.needed_sat
        decision = exposure.decide(legs, self._node_msat, free_sat, self.rules, is_limited=is_limited)
        if decision.refusal is None:
            self._count(key, legs, decision)
            return None
        if before is not None:
            self._count_held(key, before[0])
        self.note_refusal(decision.refusal)
        return decision.refusal

    @property
    def _wallet_without_margin_sat(self) -> int:
        """For HTLCs that we hold already, it is enough that the wallet pays the estimate."""
        return self.wallet_sat * self.rules.wallet_per_kw // self.rules.feerate_per_kw

    # totals

    def _legs(self, ch: Channel, amount_msat: int, *, is_offered: bool) -> tuple[Leg, ...]:
        if (account := self._accounts.get(ch.channel_id)) is None:
            if ch.remote_node_id in self.rules.trusted_peers:
                return ()
            account = self._accounts[ch.channel_id] = self._new_account(ch)
        adds_output = is_offered or not self.rules.expects_padding
        return ((account, amount_msat, adds_output and amount_msat >= account.costs.output_msat),)

    def _new_account(self, ch: Channel) -> ChannelAccount:
        costs = exposure.close_costs(ch, self.rules, self._channels.policy)
        return ChannelAccount(self._peer(ch.remote_node_id), costs)

    def _peer(self, node_id: NodeId) -> PeerAccount:
        return self._peers.setdefault(node_id, PeerAccount(node_id))

    def _count(self, key: HtlcKey, legs: Sequence[Leg], decision: Decision) -> None:
        self._taken[key] = legs, decision.is_funded, decision.claim_sat
        self.needed_sat += decision.claim_sat
        for index, usage in enumerate(decision.usages):
            self._set_usage(legs[index][0], usage)

    def _count_held(self, key: HtlcKey, legs: Sequence[Leg]) -> None:
        # with `stress.limit_htlcs` alone, those that the wallet cannot pay for keep all new ones out
        self._count_with(
            key, legs, self._wallet_without_margin_sat if self.rules.expects_padding else sys.maxsize
        )

    def _count_with(self, key: HtlcKey, legs: Sequence[Leg], wallet_sat: int) -> None:
        self.release(key)
        free_sat = wallet_sat - self.needed_sat
        self._count(key, legs, exposure.decide(legs, 0, free_sat, self.rules, is_limited=False))

    def release(self, key: HtlcKey) -> None:
        """Stop counting a received HTLC, and its forward."""
        if (taken := self._taken.pop(key, None)) is not None:
            legs, is_funded, claim_sat = taken
            self.needed_sat -= claim_sat
            for account, amount_msat, outputs in legs:
                usage = exposure.changed(
                    account.usage, account.costs, -amount_msat, -outputs, is_funded=is_funded
                )
                self._set_usage(account, usage)

    def _set_usage(self, account: ChannelAccount, usage: ChannelUsage) -> None:
        before, account.usage = account.usage, usage
        self.needed_sat += usage.wallet_sat - before.wallet_sat
        if usage.exposure_msat != before.exposure_msat:
            self._expose(account.peer, usage.exposure_msat - before.exposure_msat)

    def _expose(self, peer: PeerAccount, more_msat: int) -> None:
        before_msat, most_msat = peer.exposure_msat, self.rules.peer_msat
        peer.exposure_msat += more_msat
        if before_msat > most_msat or peer.exposure_msat > most_msat:
            more_msat = min(peer.exposure_msat, most_msat) - min(before_msat, most_msat)
        self._node_msat += more_msat

    def recount(self) -> None:
        self.rules, height = self.current_rules(), self._height()
        self._once_funded = {
            key for key, (_, is_funded, _) in self._taken.items() if is_funded or key in self._once_funded
        }
        self._costly_peers = set()
        self._peers, self._accounts, self._taken, self._unpaired = {}, {}, {}, {}
        self._node_msat = self.needed_sat = 0
        busy = (record.channel for record in self._channels.summary.with_htlcs)
        held = [(key, legs) for ch in busy for key, legs in self._held(ch, height) if legs]
        for key, legs in held:
            self._count_with(key, legs, sys.maxsize)
        if self.needed_sat > self._wallet_without_margin_sat and self.rules.expects_padding:
            for key, legs in held:
                self._count_with(key, legs, 0)
            for key, legs in sorted(held, key=self._rank, reverse=True):
                self._count_held(key, legs)
        closing = self._channels.closing
        self._cpfp_sat = {
            each: sat
            for each, sat in self._cpfp_sat.items()
            if each in closing and self._close_name(each) == each
        }
        self._spent_sat = sum(map(self._unreserved_cpfp_sat, self._cpfp_sat))
        if self._config.enforce:
            self._count_stored_losses(height)
            for record in self._channels.closing.values():
                self._count_loss(record.node_id, self.losses.of_close_msat(record, height))

    def _rank(self, held: tuple[HtlcKey, Sequence[Leg]]) -> tuple[bool, bool, int]:
        """For a short wallet: those that were promised it, then large ones that need it now, then by amount."""
        key, amount_msat = held[0], held[1][0][1]
        ends = (key, self._paired_htlc(key) or key)
        is_closing = any(each.channel_id in self._channels.closing for each in ends)
        return key in self._once_funded, is_closing and amount_msat > self.rules.peer_msat, amount_msat

    def _held(self, ch: Channel, height: int) -> Iterator[tuple[HtlcKey, Sequence[Leg]]]:
        """The channel's received HTLCs with their forwards, and its offered ones whose payer is refunded."""
        for htlc in ch.received.values():
            key = HtlcKey(ch.channel_id, False, htlc.id)
            legs = self._legs(ch, htlc.amount_msat, is_offered=False) if _is_owed(ch, htlc, height) else ()
            yield key, legs + self._offered_legs(self._paired_htlc(key))
        for htlc in ch.offered.values():
            key = HtlcKey(ch.channel_id, True, htlc.id)
            if not htlc.is_own_payment and self._paired_htlc(key) is None:
                self._unpaired.setdefault(ch.channel_id, []).append(key)
                yield key, self._offered_legs(key)

    def _offered_legs(self, key: HtlcKey | None) -> tuple[Leg, ...]:
        if key is None or (record := self._channels.by_id.get(key.channel_id)) is None:
            return ()
        ch, htlc = record.channel, record.channel.offered.get(key.htlc_id)
        if htlc is None or htlc.id in ch.given_up:
            return ()
        if isinstance(htlc.resolution, FulfillResolution) and (
            ch.is_force_close_confirmed or htlc.state >= UpdateState.REMOVE_SIGNED
        ):
            return ()
        return self._legs(ch, htlc.amount_msat, is_offered=True)

    def removed(self, key: HtlcKey) -> None:
        """A received HTLC is gone. Its forward goes on counting for as long as the next peer keeps it in our commitment."""
        if key in self._taken:
            self.release(key)
            if (onward := self._paired_htlc(key)) is not None and (legs := self._offered_legs(onward)):
                self._count_held(onward, legs)
                self._unpaired.setdefault(onward.channel_id, []).append(onward)

    def _release_unpaired(self, channel_id: ChannelId | None) -> None:
        for key in self._unpaired.pop(channel_id, ()) if channel_id else ():
            if self._offered_legs(key):
                self._unpaired.setdefault(key.channel_id, []).append(key)
            else:
                self.release(key)

    # fee bumps

    def reservations(self) -> list[FeeReservation]:
        """`needed_sat`, by what it is for."""
        if not self._config.enforce:
            return []
        found = [
            FeeReservation((channel_id,), account.usage.wallet_sat)
            for channel_id, account in self._accounts.items()
            if account.usage.wallet_sat and self._close_name(channel_id) == channel_id
        ]
        for key, (legs, _, claim_sat) in self._taken.items():
            if claim_sat:
                closes = tuple(
                    self._close_name(each.channel_id) for each in (key, self._paired_htlc(key)) if each
                )
                found.append(FeeReservation(closes, claim_sat, legs[-1][1] // SAT))
        return found

    def _close_name(self, channel_id: ChannelId) -> bytes:
        record = self._channels.closing.get(channel_id)
        spent = None if record is None else record.channel.spent
        return spent.txid if spent is not None and spent.height else channel_id

    def _unreserved_cpfp_sat(self, channel_id: ChannelId) -> int:
        account = self._accounts.get(channel_id)
        return max(0, self._cpfp_sat.get(channel_id, 0) - (account.usage.wallet_sat if account else 0))

    def note_cpfp(self, channel: Channel, sat: int, *, has_htlcs: bool) -> None:
        if not self._config.enforce:
            return
        self._spent_sat -= self._unreserved_cpfp_sat(channel.channel_id)
        self._cpfp_sat[channel.channel_id] = sat
        self._spent_sat += self._unreserved_cpfp_sat(channel.channel_id)
        if has_htlcs and not channel.is_opener:  # the commitment's fee was for the peer to pay
            self.losses.add(HtlcLoss(channel.remote_node_id, sat * SAT, self._height(), channel.channel_id))

    # losses

    def _count_stored_losses(self, height: int) -> None:
        fees_msat: dict[NodeId, list[int]] = {}
        for loss in self.losses.stored(height):
            if not loss.cpfp_channel_id:
                self._count_loss(loss.node_id, loss.amount_msat)
            elif loss.node_id not in self.rules.trusted_peers:
                fees_msat.setdefault(loss.node_id, []).append(loss.amount_msat)
        self._costly_peers = {
            peer for peer, fees in fees_msat.items() if exposure.has_costly_closes(fees, self.rules)
        }

    def lost(self, node_id: NodeId, amount_msat: int) -> None:
        if amount_msat and self._config.enforce:
            self.losses.add(HtlcLoss(node_id, amount_msat, self._height()))
            self._count_loss(node_id, amount_msat)

    def closed(self, record: ChannelRecord) -> None:
        if self._config.enforce:
            self.lost(record.node_id, self.losses.of_close_msat(record, self._height()))
        self.losses.forget(record)

    def _count_loss(self, node_id: NodeId, amount_msat: int) -> None:
        if node_id not in self.rules.trusted_peers:
            self._expose(self._peer(node_id), amount_msat)

    # reports

    def of_channel_msat(self, channel_id: ChannelId) -> int:
        account = self._accounts.get(channel_id)
        return 0 if account is None else account.usage.exposure_msat

    def of_peer_msat(self, node_id: NodeId) -> int:
        peer = self._peers.get(node_id)
        return 0 if peer is None else peer.exposure_msat

    @property
    def of_peers_msat(self) -> list[int]:
        return [peer.exposure_msat for peer in self._peers.values()]

    @property
    def refused(self) -> int:
        """For lack of fees in the wallet."""
        return self.refusals[Cause.WALLET]

    def note_refusal(self, refusal: Refusal) -> None:
        self.refusals[refusal.cause] += 1
        self._last_refusal = refusal, self._height(), self.wallet_sat

    @property
    def recent_refusal(self) -> Refusal | None:
        """The last one, unless it is old, or its deposit has arrived."""
        if self._last_refusal is None:
            return None
        refusal, height, wallet_sat = self._last_refusal
        is_funded = refusal.cause is Cause.WALLET and self.wallet_sat >= wallet_sat + refusal.lacking_sat
        return None if is_funded or self._height() >= height + REFUSAL_ALARM_BLOCKS else refusal

    def invoice_warning(self, amount_msat: int) -> str:
        """Empty if a channel would take a payment of this amount now."""
        channels = (record.channel for record in self._channels.summary[Trait.USABLE])
        refusal = None
        for ch in islice(channels, MAX_TRIED_CHANNELS if self._config.enforce else 0):
            if (refusal := self.expected_refusal(ch, amount_msat)) is None:
                break
        return (
            ""
            if refusal is None
            else f"its payment may be refused, because {'; '.join(self.explain(refusal))}"
        )

    def explain(self, refusal: Refusal) -> tuple[str, str]:
        """The reason, and the remedy."""
        peer, rules = refusal.node_id.hex(), self.rules
        if refusal.cause is Cause.WALLET:
            input_sat = fee_sat(rules.wallet_per_kw, P2WPKH_INPUT_WEIGHT)
            sat = ((refusal.lacking_sat + input_sat) // DEPOSIT_STEP_SAT + 1) * DEPOSIT_STEP_SAT
            remedy = f"send at least {sat:,} sat to `lnnode address` and let it confirm"
        elif refusal.is_node_limit:
            remedy = f"raise `exposure.max_node_sat` above {rules.node_msat // SAT:,}"
        else:
            remedy = f"raise `channels.max_dust_exposure_msat` above {rules.peer_msat:,}"
        if refusal.cause is Cause.NO_ANCHORS:
            remedy = f"replace the channel by one with anchors, {remedy}"
        trusted = ", ".join((*self._config.trusted_peers, peer))
        return (
            f"an HTLC of {refusal.amount_msat // SAT:,} sat with {peer[:16]} cannot be enforced: {refusal.cause.value}",
            f"{remedy}, or trust that peer with `lnnode config set exposure.trusted_peers '[{trusted}]'`",
        )


def _is_owed(ch: Channel, htlc: Htlc, height: int) -> bool:
    """Whether a received HTLC may still need a claim. A closed channel keeps HTLCs long after they are resolved."""
    if ch.is_force_close_confirmed and height > htlc.cltv_expiry:
        return False
    if htlc.resolution is None:
        return htlc.state is UpdateState.COMMITTED
    return isinstance(htlc.resolution, FulfillResolution)
