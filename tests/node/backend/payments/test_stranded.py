"""Payment parts whose channel closes while they are held are not reported as received."""

import pytest
from backend_bench import Bench
from crash_story import onion
from road import Road

from node.channel import commitments
from node.channel import effects as fx
from node.channel.model import ChannelLifecycle
from node.payment import invoice as bolt11
from node.wire.bolt4 import HopPayload, PaymentData

PREIMAGE = b"\5" * 32
TOTAL_MSAT, MOST_MSAT = 400_000_000, 396_000_000


class Shop(Road):
    """We sell; Alice and Bob each bring a part, and Alice closes her channel."""

    async def invoice(self, **how):
        made = await self.ask("invoice", amount_msat=TOTAL_MSAT, description="a watch", **how)
        self.invoiced = bolt11.decode(made["bolt11"])

    async def pay(self, peer, amount_msat: int) -> None:
        invoiced, us = self.invoiced, self.bench.backend.node_id
        expiry = self.height + invoiced.min_final_cltv_expiry_delta + 3
        payload = HopPayload(
            amt_to_forward=amount_msat,
            outgoing_cltv_value=expiry,
            payment_data=PaymentData(invoiced.payment_secret, TOTAL_MSAT),
        )
        packet = onion(us, invoiced.payment_hash, (us, payload))
        await self.add(peer, amount_msat, invoiced.payment_hash, expiry, packet)

    async def close(self, peer) -> None:
        tx = commitments.published(peer.channel, peer.half.keys)
        await self.bench.chain.client("").send_raw_transaction(tx)
        await self.mine(1)
        assert self.channel(peer).phase is ChannelLifecycle.FORCE_CLOSED

    async def see(self):
        return await self.ask("received", payment_hash=self.invoiced.payment_hash.hex())


@pytest.fixture
async def shop(chain, tmp_path):
    bench = await Bench(tmp_path / "node", chain).start()
    shop = await Shop(bench).build()
    yield shop
    assert not bench.runtime.failures, "no task of the backend died"
    await bench.drop()


async def test_a_part_in_a_closed_channel_completes_no_payment(shop):
    """99 percent are in a channel that the payer has closed; the last percent buys nothing."""
    await shop.invoice()
    await shop.pay(shop.alice, MOST_MSAT)
    await shop.close(shop.alice)
    await shop.pay(shop.bob, TOTAL_MSAT - MOST_MSAT)

    seen = await shop.see()
    assert (seen["state"], seen["paid"], seen["received_msat"], seen["parts"]) == ("open", False, 0, 1)
    assert not shop.bob.told(fx.HtlcFulfilled)


async def test_settle_reports_only_the_parts_on_open_channels(shop):
    await shop.invoice(hold=True, preimage=PREIMAGE.hex())
    await shop.pay(shop.alice, MOST_MSAT)
    await shop.pay(shop.bob, TOTAL_MSAT - MOST_MSAT)
    assert (await shop.see())["held_msat"] == TOTAL_MSAT
    await shop.close(shop.alice)
    shop.bench.backend.receiving.on_tick()
    seen = await shop.see()
    assert (seen["state"], seen["held_msat"], seen["stranded_msat"]) == ("held", 4_000_000, MOST_MSAT)

    told = await shop.ask("settle", preimage=PREIMAGE.hex())
    assert (told["state"], told["received_msat"], told["stranded_msat"]) == ("stranded", 4_000_000, MOST_MSAT)
    assert not told["paid"], "not before the chain has decided the rest"
    (kept,) = shop.channel(shop.alice).received.values()
    assert kept.resolution.preimage == PREIMAGE, "a claim on the chain finds it there"


async def test_what_is_stranded_is_not_paid(shop):
    await shop.invoice(hold=True, preimage=PREIMAGE.hex())
    await shop.pay(shop.alice, TOTAL_MSAT)
    await shop.close(shop.alice)

    told = await shop.ask("settle", preimage=PREIMAGE.hex())
    assert (told["state"], told["paid"], told["received_msat"]) == ("stranded", False, 0)
    assert shop.bench.backend.books.totals.sum.received == 0


async def test_after_a_restart_a_closed_channel_pays_for_nothing(shop):
    """Its HTLCs ask again what to do with them: neither are they sold anything, nor forwarded."""
    await shop.invoice()
    await shop.pay(shop.alice, MOST_MSAT)
    await shop.close(shop.alice)
    await shop.bench.drop()
    await shop.bench.start()
    assert not shop.bench.backend.receiving.unsettled()[0].state.parts
