"""Edge cases of forwards: each limit of a routing policy from both sides, replays, and peers that come and go."""

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from lnsim.peers.worker.raw_htlc import RawHtlc
from lnsim.run.checks import deadlines
from lnsim.run.workloads.edge_cases.deadlines import ACT_S, AMOUNT_MSAT, HeldHtlcCases
from lnsim.run.workloads.edge_cases.suite import (
    CLOSE_BLOCKS,
    FINAL_BLOCKS,
    Case,
    View,
    at_rest,
    expect,
    hashed,
    settled,
)
from lnsim.scenario.workloads import HUB
from node.wire.bolt7 import ChannelUpdate
from node.wire.codec import decode_as

# Failure codes, from the text of BOLT 4.
TEMPORARY_NODE_FAILURE, TEMPORARY_CHANNEL_FAILURE, UNKNOWN_NEXT_PEER = 0x2002, 0x1007, 0x400A
AMOUNT_BELOW_MINIMUM, FEE_INSUFFICIENT, INCORRECT_CLTV_EXPIRY = 0x100B, 0x100C, 0x100D
EXPIRY_TOO_SOON, CHANNEL_DISABLED, INVALID_ONION_HMAC, UNKNOWN_DETAILS = 0x100E, 0x1014, 0xC005, 0x400F
FORMER_POLICY_S, MARGIN_S = 600.0, 30.0
RECONNECTION_S = 5.0  # for which a forward waits for its next peer
MAX_EXPIRY_BLOCKS = 2_016
MAX_SLOTS = 20  # that are worth filling
UNRESERVED_SLOTS = 15
DUST_MSAT, MAX_DUST_HTLCS = 300_000, 4


class ProbeCases(HeldHtlcCases):
    """A probe has an unknown payment hash, so the hop that fails it shows how far it came."""

    async def _probe(self, amount_msat: int = AMOUNT_MSAT, blocks: int = FINAL_BLOCKS) -> RawHtlc:
        expiry = await self._chain.height() + blocks
        return await self._htlc(self._payee.name, self._draw.randbytes(32).hex(), amount_msat, expiry)

    async def _probe_over(self, short_channel_id: str) -> RawHtlc:
        probe = await self._probe()
        return replace(probe, hops=(probe.hops[0], replace(probe.hops[1], short_channel_id=short_channel_id)))

    async def _forwards(self, probe: RawHtlc, what: str) -> None:
        _expect_failure(await self._send(self._payee.name, probe), 1, UNKNOWN_DETAILS, what)

    async def _refuses(self, probe: RawHtlc, code: int, what: str) -> bytes:
        """Returns the failure's data."""
        payment = self._begin(self._send(self._payee.name, probe))
        result = await self._ended(payment, f"does not answer {what}", RECONNECTION_S)
        _expect_failure(result, 0, code, what)
        return bytes.fromhex(result["failure_data"])


class RelayCases(ProbeCases):
    def cases(self) -> Sequence[Case]:
        return (
            self._channel_policy,
            self._inbound_discount,
            self._disabled_channel,
            self._short_channel_ids,
            self._expiry_limits,
            self._whole_balance,
            self._malformed_onion,
            self._replayed_onion,
            self._next_peer_reconnects,
            self._outcomes_across_restarts,
            self._dust_exposure,
            self._maintenance,
            self._reserved_slots,
            self._parallel_channel,
        )

    async def _priced(self, policy: View, amount_msat: int = AMOUNT_MSAT, *, less_msat: int = 0) -> RawHtlc:
        probe = await self._probe(amount_msat)
        fee_msat = policy["base_msat"] + amount_msat * policy["ppm"] // 1_000_000 - less_msat
        expiry = probe.hops[1].cltv_expiry + policy["cltv_delta"]
        return replace(probe, amount_msat=amount_msat + fee_msat, cltv_expiry=expiry)

    async def _channel_policy(self) -> None:
        """It is stricter than the peer's and the default, which holds for ten more minutes."""
        former, channel_id = await self._policy(), (await self._channel(self._payee))["channel_id"]
        policy = {
            name: former[name] + self._draw.randint(2, 40) for name in ("base_msat", "ppm", "cltv_delta")
        }
        policy |= {"htlc_minimum_msat": AMOUNT_MSAT // 2, "htlc_maximum_msat": 2 * AMOUNT_MSAT}
        await self._hub.call("setfees", channel_id=channel_id, **policy)
        await self._hub.call("setfees", node_id=self._payee.node_id, ppm=former["ppm"])
        await self._skip(FORMER_POLICY_S - MARGIN_S)
        await self._forwards(await self._probe(), "an HTLC by a policy that was replaced nine minutes ago")
        await self._skip(MARGIN_S)
        await self._policy_limits(policy)
        await self._hub.call("setfees", channel_id=channel_id, reset=True)
        await self._hub.call("setfees", node_id=self._payee.node_id, reset=True)

    async def _policy_limits(self, policy: View) -> None:
        least_msat, most_msat = policy["htlc_minimum_msat"], policy["htlc_maximum_msat"]
        await self._forwards(await self._priced(policy, least_msat), "an HTLC of htlc_minimum_msat")
        await self._forwards(await self._priced(policy, most_msat), "an HTLC of htlc_maximum_msat")
        cheap, early = await self._priced(policy, less_msat=1), await self._priced(policy)
        early = replace(early, cltv_expiry=early.cltv_expiry - 1)
        small, large = await self._priced(policy, least_msat - 1), await self._priced(policy, most_msat + 1)
        for probe, code, field, what in (
            (cheap, FEE_INSUFFICIENT, cheap.amount_msat.to_bytes(8), "a fee 1 msat short"),
            (early, INCORRECT_CLTV_EXPIRY, early.hops[1].cltv_expiry.to_bytes(4), "a CLTV delta 1 short"),
            (small, AMOUNT_BELOW_MINIMUM, (least_msat - 1).to_bytes(8), "an HTLC below the minimum"),
            (large, TEMPORARY_CHANNEL_FAILURE, b"", "an HTLC above the maximum"),
        ):
            data = await self._refuses(probe, code, what)
            expect(data.startswith(field), f"its failure of {what} quotes another value")
            update = data[len(field) + 2 :]
            expect(update and policy_of(update) == policy, f"its failure of {what} lacks the policy in force")

    async def _inbound_discount(self) -> None:
        """By bLIP 18, it is that of the incoming channel, and never makes the fee negative."""
        policy, channel_id = await self._policy(), (await self._channel(self._payer))["channel_id"]
        policy["ppm"] += 20_000  # the conformance checker takes the configured fee for the least
        await self._hub.call("setfees", node_id=self._payee.node_id, ppm=policy["ppm"])
        await self._hub.call(
            "setfees", channel_id=channel_id, inbound_discount_base_msat=7, inbound_discount_ppm=10_000
        )
        await self._skip(FORMER_POLICY_S)
        off_msat = 7 + (await self._priced(policy)).amount_msat // 100
        await self._forwards(await self._priced(policy, less_msat=off_msat), "a discounted fee")
        cheap = await self._priced(policy, less_msat=off_msat + 1)
        await self._refuses(cheap, FEE_INSUFFICIENT, "a discounted fee 1 msat short")
        await self._hub.call("setfees", channel_id=channel_id, inbound_discount_base_msat=AMOUNT_MSAT)
        await self._refuses(
            replace(await self._probe(), amount_msat=AMOUNT_MSAT - 1), FEE_INSUFFICIENT, "a negative fee"
        )
        await self._hub.call("setfees", node_id=self._payee.node_id, reset=True)
        await self._hub.call("setfees", channel_id=channel_id, reset=True)
        await self._skip(FORMER_POLICY_S)

    async def _disabled_channel(self) -> None:
        await self._hub.call("setfees", node_id=self._payee.node_id, disabled=True)
        await self._refuses(await self._probe(), CHANNEL_DISABLED, "an HTLC for a disabled channel")
        await self._hub.call("setfees", node_id=self._payee.node_id, reset=True)
        await self._forwards(await self._probe(), "an HTLC for a channel that is enabled again")

    async def _short_channel_ids(self) -> None:
        alias = (await self._channel(self._payee))["alias"]
        await self._forwards(await self._probe_over(alias), "an HTLC for an alias")
        await self._refuses(await self._probe_over("1x1x1"), UNKNOWN_NEXT_PEER, "an HTLC for no channel")

    async def _expiry_limits(self) -> None:
        least, most = deadlines.MIN_OFFERED_BLOCKS, MAX_EXPIRY_BLOCKS - (await self._policy())["cltv_delta"]
        await self._refuses(
            await self._probe(blocks=least - 1), EXPIRY_TOO_SOON, "an expiry that is too near"
        )
        await self._forwards(await self._probe(blocks=least), "the nearest expiry")
        await self._forwards(await self._probe(blocks=most), "the furthest expiry")

    async def _whole_balance(self) -> None:
        """Each side sends all that it calls spendable, and no more. The conformance checker judges the amount."""
        expiry = await self._height() + FINAL_BLOCKS
        (own,) = await self._payer.call("channels")
        for more_msat in (1, 0):
            amount_msat = own["spendable_msat"] + more_msat
            probe = await self._htlc(HUB, self._draw.randbytes(32).hex(), amount_msat, expiry)
            has_arrived = (await self._send(HUB, probe))["failure_code"] == UNKNOWN_DETAILS
            expect(
                has_arrived != bool(more_msat), f"spendable_msat and {more_msat} more arrived: {has_arrived}"
            )
        await at_rest(self._context)
        most_msat = (await self._channel(self._payee))["spendable_msat"]
        if (large := await self._probe(most_msat + 1)).amount_msat <= own["spendable_msat"]:
            await self._refuses(large, TEMPORARY_CHANNEL_FAILURE, "more than it can spend")
            await at_rest(self._context)
            await self._forwards(await self._probe(most_msat), "all that it can spend")

    async def _malformed_onion(self) -> None:
        probe = await self._probe()
        hops = probe.hops[0], replace(probe.hops[1], node_id=self._payer.node_id)
        data = await self._refuses(
            replace(probe, hops=hops), INVALID_ONION_HMAC, "an onion for another next hop"
        )
        expect(len(data) == 32, "its invalid_onion_hmac lacks sha256_of_onion")
        result = await self._send(HUB, replace(probe, hops=probe.hops[1:]))
        expect(result["reason"] == "HtlcMalformed", f"failed another node's onion as {result['reason']}")

    async def _replayed_onion(self) -> None:
        probe = await self._probe(blocks=deadlines.MIN_OFFERED_BLOCKS + 1)
        await self._forwards(probe, "a new onion")
        await self._refuses(probe, TEMPORARY_NODE_FAILURE, "a replayed onion")
        await self._mine(1)
        await self._refuses(probe, TEMPORARY_NODE_FAILURE, "a replayed onion after a block")
        await self._restart()
        await self._refuses(probe, TEMPORARY_NODE_FAILURE, "a replayed onion after a block and a restart")

    async def _next_peer_reconnects(self) -> None:
        await self._payee.call("fall_silent")
        await asyncio.sleep(ACT_S / 3)
        payment = self._begin(self._send(self._payee.name, await self._probe()))
        await asyncio.sleep(ACT_S)
        await self._reconnect(self._payee)
        what = "an HTLC for a peer that was back at once"
        _expect_failure(await self._ended(payment, f"still holds {what}"), 1, UNKNOWN_DETAILS, what)
        await at_rest(self._context)
        await self._payee.call("fall_silent")
        await asyncio.sleep(ACT_S / 3)
        await self._refuses(await self._probe(), TEMPORARY_CHANNEL_FAILURE, "an HTLC for a peer that is away")
        await self._reconnect(self._payee)

    async def _outcomes_across_restarts(self) -> None:
        """One forward settles and one fails while their payer is away. The hub is killed before and after."""
        expiry, known = await self._height() + FINAL_BLOCKS, await self._hub.call("forwards")
        paid, preimage = await self._held(self._payee.name, AMOUNT_MSAT, expiry)
        unpaid, other = await self._held(self._payee.name, AMOUNT_MSAT + 1, expiry)
        await self._payer.call("fall_silent")
        await self._kill()
        await self._connect(self._payee)
        await self._payee.call("settle", preimage=preimage)
        await self._payee.call("cancel", payment_hash=hashed(other))
        await asyncio.sleep(ACT_S)
        await self._kill()
        await self._reconnect(self._payer)
        fee_msat = settled(await self._ended(paid, "has not settled a forward after a restart"))["fee_msat"]
        failed = await self._ended(unpaid, "has not failed a forward after a restart")
        _expect_failure(failed, 1, UNKNOWN_DETAILS, "a cancelled payment")
        ends = [(await self._channel(peer))["short_channel_id"] for peer in (self._payer, self._payee)]
        listed = [
            [row[name] for name in ("in_channel", "out_channel", "out_msat", "fee_msat")]
            for row in await self._hub.call("forwards")
            if row not in known
        ]
        expect(listed == [[*ends, AMOUNT_MSAT, fee_msat]], f"lists one settled forward as {listed}")

    async def _dust_exposure(self) -> None:
        """Only where the scenario gives the hub alone a limit that a few HTLCs reach."""
        topology, name = self._stage.scenario.topology, "max_dust_exposure_msat"
        count, rest_msat = divmod(topology.cluster.channels.get(name, 0), DUST_MSAT)
        peers_count = topology.peers[self._spec.group].channel_config.get(name, 0) // DUST_MSAT
        if rest_msat or not 0 < count <= MAX_DUST_HTLCS < peers_count:
            return
        expiry = await self._height() + FINAL_BLOCKS
        held = [await self._held(self._payee.name, DUST_MSAT - 10_000, expiry) for _ in range(count)]
        await self._refuses(
            await self._probe(DUST_MSAT), TEMPORARY_NODE_FAILURE, "incoming dust above the limit"
        )
        keysend = self._hub.call("keysend", node_id=self._payee.node_id, amount_msat=DUST_MSAT, timeout_s=1.0)
        await self._unpaid(self._book(HUB, self._payee.name, DUST_MSAT, keysend), "dust above the limit")
        for _, preimage in held:
            await self._payee.call("settle", preimage=preimage)

    async def _reserved_slots(self) -> None:
        """The payee has paid no fees, so its small HTLCs get only the unreserved slots to the payer: all of a few."""
        topology, name = self._stage.scenario.topology, self._payer.name
        slots = (topology.cluster.channels | topology.peers[self._spec.group].channel_config).get(
            "max_accepted_htlcs", 0
        )
        if not 1 < slots <= MAX_SLOTS:
            return
        expiry, channel = await self._height() + FINAL_BLOCKS, await self._channel(self._payer)
        count = min(slots - 1, UNRESERVED_SLOTS)
        small = (0, TEMPORARY_CHANNEL_FAILURE) if count == UNRESERVED_SLOTS else (1, UNKNOWN_DETAILS)
        held = [await self._held(name, 10 * AMOUNT_MSAT, expiry, self._payee) for _ in range(count)]
        share_msat = 1_000 * channel["capacity_sat"] // slots
        for less_msat, hop, code in ((1, *small), (0, 1, UNKNOWN_DETAILS)):
            probe = await self._htlc(
                name, self._draw.randbytes(32).hex(), share_msat - less_msat, expiry, payer=self._payee
            )
            what = f"an HTLC {less_msat} msat below the amount for a reserved slot"
            _expect_failure(await self._send(name, probe, self._payee), hop, code, what)
        for _, preimage in held:
            await self._payer.call("cancel", payment_hash=hashed(preimage))

    async def _parallel_channel(self) -> None:
        """It stands in for a disabled one. With option_scid_alias, its real id forwards nothing."""
        first, probe, other = await self._channel(self._payee), await self._probe(), self._payee.node_id
        opened = await self._hub.call(
            "open", node_id=other, funding_sat=200_000, announce=False, scid_alias=True
        )
        self._ledger.opened.add(channel_id := opened["channel_id"])
        await asyncio.sleep(ACT_S / 3)
        await self._mine_to(await self._height() + deadlines.SETTLED_BLOCKS)
        (second,) = (each for each in await self._hub.call("channels") if each["channel_id"] == channel_id)
        hidden = await self._probe_over(second["short_channel_id"])
        await self._refuses(hidden, UNKNOWN_NEXT_PEER, "an HTLC for the real id of an alias channel")
        await self._hub.call("setfees", channel_id=first["channel_id"], disabled=True)
        await self._forwards(probe, "an HTLC that a parallel channel can carry")
        await self._hub.call("setfees", channel_id=first["channel_id"], reset=True)
        self._ledger.closed.add(channel_id)
        await self._hub.call("close", channel_id=channel_id)
        await asyncio.sleep(ACT_S)
        await self._mine_to(await self._height() + CLOSE_BLOCKS)

    async def _maintenance(self) -> None:
        expiry = await self._height() + FINAL_BLOCKS
        payment, preimage = await self._held(self._payee.name, AMOUNT_MSAT, expiry)
        status = await self._hub.call("setmaintenance", enabled=True)
        expect(not status["safe"], "calls it safe to stop with a forward pending")
        await self._refuses(await self._probe(), TEMPORARY_NODE_FAILURE, "a new HTLC in maintenance")
        await self._payee.call("settle", preimage=preimage)
        settled(await self._ended(payment, "does not settle a pending forward in maintenance"))
        await self._hub.call("setmaintenance", enabled=False)


def policy_of(raw_update: bytes) -> View:
    """By the names of `setfees`."""
    update = decode_as(ChannelUpdate, raw_update)
    return {
        "base_msat": update.fee_base_msat,
        "ppm": update.fee_proportional_millionths,
        "cltv_delta": update.cltv_expiry_delta,
        "htlc_minimum_msat": update.htlc_minimum_msat,
        "htlc_maximum_msat": update.htlc_maximum_msat,
    }


def _expect_failure(result: View, hop: int, code: int, what: str) -> None:
    expect(
        (result.get("failed_at"), result.get("failure_code")) == (hop, code),
        f"{what} ended at hop {result.get('failed_at')} ({result['reason']}), not at hop {hop} with {code:#06x}",
    )
