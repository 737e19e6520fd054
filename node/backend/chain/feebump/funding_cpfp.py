"""CPFP for our zero-conf fundings, once an HTLC in their channels nears its expiry.

Each bump adds a child and replaces none in the mempool, since another zero-conf funding may come to build on
any of them. Nothing is stored: the mempool shows what was paid. Locks are taken in this order:
`SpendPriorityLock`, `AnchorReserve.spending`, `WalletFunder.exclusive`. The sweeper takes only the last, so
it never waits for a sale.
"""

from collections.abc import Callable
from functools import partial

from msgspec import Struct, field

from node.backend.chain.bitcoind.chain_client import ChainClient, Outpoint
from node.backend.chain.publisher import TxPublisher
from node.backend.chain.wallet.choice import WalletSelector
from node.backend.chain.wallet.fundings import WalletFunder
from node.backend.chain.wallet.manual_spends import ManualSpends
from node.backend.chain.wallet.reserve import AnchorReserve
from node.backend.chain.wallet.spend_priority import SpendPriorityLock
from node.backend.channels.channels import ChannelRegistry
from node.backend.channels.summary import Trait
from node.bitcoin.block import parse_transaction
from node.bitcoin.fees import DUST_P2WPKH_SAT
from node.channel.model import Channel
from node.errors import Refused
from node.feebump.claim_fees import BARE_WEIGHT, TARGETS, is_worth_bumping
from node.feebump.fee_inputs import CHANGE_WEIGHT, CandidateUtxo, is_usable
from node.feebump.funding_fees import FUNDING_BUDGET_PERCENT, UrgentHtlc, stakes, wanted_per_kw
from node.payment.htlc import HtlcKey
from node.runtime import logs

log = logs.get("funding")


class _FundingPackage(Struct):
    """A funding, and what descends from it through the wallet's outputs."""

    is_evicted: bool = False
    paid_per_kw: int = 0  # the best package that has the funding
    bumps_sat: int = 0  # the fees of its CPFP children
    unspent: list[CandidateUtxo] = field(default_factory=list)


class FundingCpfp:
    def __init__(
        self,
        channels: ChannelRegistry,
        client: ChainClient,
        wallets: WalletSelector,
        reserve: AnchorReserve,
        precedence: SpendPriorityLock,
        fundings: WalletFunder,
        publisher: TxPublisher,
        manual: ManualSpends,
        paired_htlc: Callable[[HtlcKey], HtlcKey | None],
    ) -> None:
        self._channels = channels
        self._client = client
        self._wallets = wallets
        self._reserve = reserve
        self._precedence = precedence
        self._fundings = fundings
        self._publisher = publisher
        self._manual = manual
        self._paired_htlc = paired_htlc
        self._delay_reasons: dict[bytes, str] = {}

    @property
    def delay_reasons(self) -> dict[bytes, str]:
        """By txid: why an urgent funding pays too little. May run before its channel sees the block."""
        waiting = self._publisher.waiting if self._delay_reasons else {}
        return {txid: why for txid, why in self._delay_reasons.items() if txid in waiting}

    async def bump(self, height: int, market_per_kw: int) -> None:
        """Bump the urgent fundings to at least `market_per_kw`. Called at startup and at every block."""
        delay_reasons = {}
        if self._urgent_fundings(height):
            async with self._precedence.own(), self._reserve.spending:
                for txid, (tx, at_stake) in self._urgent_fundings(height).items():
                    try:
                        estimate = max(await self._client.fee_estimate(TARGETS[0]) or 0, market_per_kw)
                        async with self._fundings.exclusive():  # a force close may add a child too
                            await self._bump(tx, at_stake, estimate)
                    except Refused as error:
                        delay_reasons[txid] = str(error)
                        log.warning("funding_not_bumped", txid=txid[::-1].hex(), error=str(error))
        self._delay_reasons = delay_reasons

    def _urgent_fundings(self, height: int) -> dict[bytes, tuple[bytes, list[UrgentHtlc]]]:
        """The urgent fundings and their HTLCs, by txid: one transaction may fund several channels."""
        found: dict[bytes, list[UrgentHtlc]] = {}
        for channel in (record.channel for record in self._channels.summary[Trait.UNCONFIRMED]):
            if (channel.is_opener or channel.splicing.index) and channel.is_zero_conf and not channel.depth:
                for stake in stakes(channel, height, partial(self._is_forward, channel)):
                    found.setdefault(channel.funded.funding.txid, []).append(stake)
        waiting = self._publisher.waiting if found else {}
        return {txid: (self._publisher.transaction(txid), found[txid]) for txid in found if txid in waiting}

    def _is_forward(self, channel: Channel, htlc_id: int) -> bool:
        return self._paired_htlc(HtlcKey(channel.channel_id, True, htlc_id)) is not None

    async def _bump(self, tx: bytes, at_stake: list[UrgentHtlc], estimate: int) -> None:
        """Add a CPFP child if needed. Raises Refused if the funding stays below the needed feerate."""
        package = await self._package(tx)
        wanted = wanted_per_kw(estimate, package.paid_per_kw, max(each.late_blocks for each in at_stake))
        if not _improves(package, wanted):
            return
        if not package.unspent:
            raise Refused("it has no change that the wallet can spend")
        coin = max(package.unspent, key=lambda each: each.sat)
        budget_sat = sum(each.sat for each in at_stake) * FUNDING_BUDGET_PERCENT // 100
        most_sat = min(budget_sat - package.bumps_sat, coin.sat - DUST_P2WPKH_SAT)
        weight = coin.ancestor_weight + BARE_WEIGHT + coin.weight + CHANGE_WEIGHT
        feerate_per_kw = min(wanted, (coin.ancestor_fee_sat + most_sat) * 1_000 // weight)
        if _improves(package, feerate_per_kw):
            child, fee_sat = await self._manual.send_child(coin.outpoint, feerate_per_kw, most_sat)
            log.info(
                "funding_bumped", child=child[::-1].hex(), fee_sat=fee_sat, feerate_per_kw=feerate_per_kw
            )
        if feerate_per_kw < wanted:
            raise Refused(f"{wanted} sat/kw cost more than its change, or its budget of {budget_sat} sat")

    async def _package(self, funding: bytes) -> _FundingPackage:
        package, waiting, seen = _FundingPackage(), [funding], set[bytes]()
        for raw in waiting:
            tx = parse_transaction(raw)
            (details,) = await self._wallets.current.wallet_details([raw], self._wallets.network)
            # the wallet does not know a splice's shared input
            fee_sat = max(0, sum(details.our_inputs.values()) - sum(each.sat for each in tx.outputs))
            if (entry := await self._client.mempool_entry(tx.txid)) is not None:
                ancestors = entry.ancestor_weight, entry.ancestor_fee_sat
                package.paid_per_kw = max(package.paid_per_kw, entry.package_per_kw)
            elif raw is funding:
                ancestors = tx.weight, fee_sat
                package.is_evicted, package.paid_per_kw = True, fee_sat * 1_000 // tx.weight
            else:
                continue
            if len(tx.inputs) == len(tx.outputs) == len(details.our_outputs) == 1:
                package.bumps_sat += fee_sat
            ours: list[Outpoint] = [(tx.txid, n) for n in sorted(details.our_outputs)]
            for outpoint, spender in zip(ours, await self._client.mempool_spenders(ours), strict=True):
                output = tx.outputs[outpoint[1]]
                if spender is None and is_usable(output.script):
                    package.unspent.append(CandidateUtxo(outpoint, output.sat, output.script, *ancestors))
                elif spender is not None and spender not in seen:
                    seen.add(spender)
                    waiting += filter(None, [await self._client.raw_transaction(spender)])
        return package


def _improves(package: _FundingPackage, feerate_per_kw: int) -> bool:
    """Whether this feerate is worth a bump. For an evicted funding, any increase may be enough."""
    if package.is_evicted:
        return feerate_per_kw > package.paid_per_kw
    return is_worth_bumping(package.paid_per_kw, feerate_per_kw)
