"""API handlers: closing channels, and the cost of force closes."""

from collections.abc import Callable

from node.backend.api import arguments
from node.backend.api.formats import format_scid
from node.backend.api.handlers.base import Handlers
from node.backend.chain.stress.stress import ScenarioForecast, StressTestResult
from node.backend.channels.channels import ChannelRecord
from node.channel import events as ev
from node.channel.balance import expected_claims, limbo_sat
from node.channel.closing.model import ClosingFeerates
from node.channel.feerates import for_close
from node.channel.model import ENDED, Channel
from node.channel.onchain.claims import ClaimableOutput
from node.channel.parameters import MIN_FEERATE_PER_KW
from node.errors import DoesNotExist, ErrorCode, Invalid, Refused
from node.feebump.claim_fees import MAX_FEERATE_PER_KW
from node.feebump.forecast import CloseCost
from node.feebump.requests import bump_cost_sat
from node.payment.request import onchain_address
from node.runtime.batched_iteration import CHUNK_SIZE, MAX_BATCH, collect, in_batches, one_by_one
from node.schema.closing import (
    ChannelStress,
    CloseResult,
    ExpectedOutput,
    ForceCloseInfo,
    ForceCloses,
    StressCosts,
    StressForecast,
    SweepInfo,
)

COMMAND_TIMEOUT_S = 30.0

CLOSES_PER_TURN = 10  # each derives its claims
MAX_WORST_CHANNELS = 20  # channels


class ClosingHandlers(Handlers):
    async def close(
        self,
        *,
        channel_id: str,
        feerate_per_kw: int | None,
        address: str | None,
        max_feerate_per_kw: int | None,
    ) -> CloseResult:
        record = self._record(channel_id)
        if feerate_per_kw is None:
            feerates = for_close(record.channel, self._node.channels.policy)
        else:
            rate_per_kw = arguments.checked_feerate_per_kw(feerate_per_kw)
            feerates = ClosingFeerates(
                rate_per_kw,
                max(MIN_FEERATE_PER_KW, rate_per_kw // 2),
                min(2 * rate_per_kw, MAX_FEERATE_PER_KW),
            )
        if max_feerate_per_kw is not None:
            if max_feerate_per_kw < (least := max(MIN_FEERATE_PER_KW, feerate_per_kw or 0)):
                raise Invalid(
                    f"max_feerate_per_kw: {max_feerate_per_kw} is below feerate_per_kw or the minimum relay "
                    f"feerate; use at least {least}"
                )
            feerates = feerates.capped(max_feerate_per_kw)
        script, wallet = record.channel.local.upfront_shutdown_script, self._node.wallet
        is_agreed = record.channel.closing is not None and record.channel.closing.local_script
        if address is not None:
            script = await wallet.script_of(onchain_address(address))
        elif not script and not is_agreed:
            script = await wallet.new_script()
        await self._command(record, lambda command: ev.StartMutualClose(command, script, feerates))
        return {"channel_id": channel_id}

    async def forceclose(self, *, channel_id: str, reason: str) -> CloseResult:
        await self._command(self._record(channel_id), lambda command: ev.StartForceClose(command, reason))
        return {"channel_id": channel_id}

    async def closes(self, *, mempool: bool) -> ForceCloses:
        sweeper = self._node.chain.sweeper
        records = [
            r
            async for r in one_by_one(self._node.channels.by_id.values())
            if r.channel.phase in ENDED or (mempool and r.channel.spent and r.channel.spent.kind != "mutual")
        ]
        return {
            "closes": await collect(
                (_force_close(record, sweeper.overview(record)) for record in records), CLOSES_PER_TURN
            )
        }

    async def bump(self, *, channel_id: str, feerate_per_kw: int) -> CloseResult:
        record = self._record(channel_id)
        if record.channel.phase not in ENDED:
            raise Refused(
                f"channel_id: the channel is {record.channel.phase.value}, not force-closed; "
                "to bump a cooperative close, use `cpfp` on our output (`lnnode bump-tx`), or with option_simple_close "
                "repeat the call `close` with a higher feerate_per_kw"
            )
        await self._check_bump(record, arguments.checked_feerate_per_kw(feerate_per_kw))
        await self._node.chain.sweeper.bump(record, feerate_per_kw)
        return {"channel_id": channel_id}

    async def _check_bump(self, record: ChannelRecord, feerate_per_kw: int) -> None:
        """The other channels' anchor reserve stays. The sweeper itself spends it where a deadline asks for that."""
        reserve, cost_sat = self._node.chain.reserve, bump_cost_sat(record, feerate_per_kw)
        if not cost_sat or not (kept_sat := reserve.others_sat()):
            return
        wallet = self._node.wallet
        # the change of an earlier child counts as unconfirmed
        wallet_sat = await wallet.wallet_balance() + await wallet.unconfirmed_balance()
        if cost_sat > wallet_sat - kept_sat:
            raise Refused(
                f"feerate_per_kw: {feerate_per_kw} would take about {cost_sat} sat of the wallet's {wallet_sat}, and "
                f"{kept_sat} sat are the anchor reserve of other channels; use a lower feerate, or fund the wallet"
            )

    async def _command(
        self, record: ChannelRecord, event: Callable[[int], ev.StartMutualClose | ev.StartForceClose]
    ) -> None:
        openings = self._node.openings
        command = openings.new_command()
        reply = openings.expect(command)
        self._node.channels.apply(record, event(command))
        try:
            await openings.answer(reply, COMMAND_TIMEOUT_S)
        except Refused as error:
            if record.channel.phase not in ENDED:
                raise
            raise Refused(
                f"channel_id: {error}; `closes` shows its pending sweeps", error_code=ErrorCode.CHANNEL_CLOSED
            ) from error

    async def stress(
        self, *, feerate_per_kw: int | None, node_id: str | None, cached: bool
    ) -> StressForecast:
        stress, peer = self._node.chain.stress, None if node_id is None else arguments.node_id(node_id)
        if feerate_per_kw is not None and not MIN_FEERATE_PER_KW <= feerate_per_kw <= MAX_FEERATE_PER_KW:
            raise Invalid(
                f"feerate_per_kw: {feerate_per_kw} is out of range; use {MIN_FEERATE_PER_KW} to {MAX_FEERATE_PER_KW} "
                "(1 to 1,000 sat/vB), the most that the node pays"
            )
        if cached and (feerate_per_kw is not None or peer is not None):
            raise Invalid("cached: cannot be combined with feerate_per_kw or node_id; leave it out")
        if peer is not None and not self._node.channels.of_peer(peer):
            raise DoesNotExist(f"node_id: there is no channel with {peer.hex()}; see `channels`")
        result = (cached and stress.last) or await stress.test(self._node.chain.height, feerate_per_kw, peer)
        return {
            "feerate_per_kw": result.feerate_per_kw,
            "height": result.height,
            "channels": len(result.channels),
            "htlcs": sum(
                [len(each.offered) + len(each.received) async for each in one_by_one(result.channels)]
            ),
            "wallet_sat": result.wallet_sat,
            "deposit_sat": result.deposit_sat,
            "peers_close": await _stress_costs(result.peers_close),
            "we_close": await _stress_costs(result.we_close),
            "worst_channels": await _worst_channels(result),
        }


def _force_close(record: ChannelRecord, claims: list[SweepInfo]) -> ForceCloseInfo:
    """A force-closed channel with its unswept outputs."""
    ch, spent = record.channel, record.channel.spent
    return {
        "channel_id": ch.channel_id.hex(),
        "node_id": record.node_id.hex(),
        "phase": ch.phase.value,
        "reason": ch.failure,
        "commitment": spent.kind if spent else None if ch.is_stale else "local",
        "txid": spent.txid[::-1].hex() if spent else None,
        "depth": ch.height - spent.height + 1 if spent and spent.height else 0,
        "claims": claims,
        "short_channel_id": format_scid(ch.short_channel_id),
        "limbo_sat": limbo_sat(ch, record.keys),
        "expected": [_expected_output(each, ch.height) for each in expected_claims(ch, record.keys)],
    }


def _expected_output(claim: ClaimableOutput, height: int) -> ExpectedOutput:
    """An output of a commitment that is still unconfirmed."""
    delay = claim.from_height - height - 1
    if delay <= 1:
        state = "once the commitment confirms"
    elif claim.locktime:
        state = f"from block {claim.from_height}, once the commitment confirms"
    else:
        state = f"{delay} blocks after the commitment confirms"
    return {"what": claim.what, "sat": claim.sat, "state": state}


async def _stress_costs(outcome: ScenarioForecast) -> StressCosts:
    async def total(part: Callable[[CloseCost], int]) -> int:
        return sum(
            [sum(map(part, costs)) async for costs in in_batches(outcome.expected.costs.values(), MAX_BATCH)]
        )

    return {
        "fee_sat": outcome.expected.fee_sat,
        "commitment_fee_sat": await total(lambda cost: cost.commitment_sat),
        "cpfp_fee_sat": await total(lambda cost: cost.cpfp_sat),
        "htlc_fee_sat": await total(lambda cost: cost.htlc_fee_sat),
        "sweep_fee_sat": await total(lambda cost: cost.sweep_sat),
        "wallet_fee_sat": await total(lambda cost: cost.wallet_sat),
        "lost_sat": outcome.worst.lost_sat,
        "unavoidable_sat": outcome.worst.unavoidable_sat,
        "deposit_sat": outcome.deposit_sat,
        "waiting_channels": await total(lambda cost: cost.is_waiting),
        "waiting_fee_sat": await total(lambda cost: cost.waiting_fee_sat),
    }


async def _worst_channels(result: StressTestResult) -> list[ChannelStress]:
    def worst(channel: Channel) -> tuple[int, int]:
        name, outcomes = channel.channel_id, result.outcomes.values()
        lost_sat = max(each.worst.costs[name].lost_sat for each in outcomes)
        return lost_sat, max(each.expected.costs[name].fee_sat for each in outcomes)

    found: list[Channel] = []
    async for channels in in_batches(result.channels, CHUNK_SIZE):
        found = sorted((*found, *channels), key=worst, reverse=True)[:MAX_WORST_CHANNELS]
    return [
        {
            "channel_id": each.channel_id.hex(),
            "short_channel_id": format_scid(each.short_channel_id),
            "node_id": each.remote_node_id.hex(),
            "htlcs": len(each.offered) + len(each.received),
            "fee_sat": worst(each)[1],
            "lost_sat": worst(each)[0],
        }
        for each in found
    ]
