"""The node forwards, and releases a preimage, only within its limits on what it could not enforce."""

import pytest
import wallets
from chain_rig import Rig
from crash_story import onion
from full_blocks import claimed_in_time, deposit

from node.backend import metrics
from node.backend.chain.stress import losses
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import ChannelLifecycle
from node.config.exposure import ExposureConfig
from node.config.model import BitcoindConfig
from node.crypto.hashes import sha256
from node.errors import ErrorCode, Refused
from node.payment import invoice as bolt11
from node.wire.bolt4 import HopPayload, PaymentData
from node.wire.features import ChannelType

RICH, LARGE = 5_000_000, 900_000
NO_ANCHORS = ChannelType(False)
BITCOIND = BitcoindConfig(poll_interval_s=0.2, user="node", password="test")  # `setconfig` wants credentials


@pytest.fixture
async def start(embedded_ledger, tmp_path):
    """Alice and Bob open the channels, so the wallet has only its deposit. Blocks take 10 sat/vB."""
    rigs = []

    async def started(wallet_sat=0, *, enforce=True, max_node_sat=None, **alices):
        embedded_ledger.sat_per_vbyte = 10
        config = ExposureConfig(enforce=enforce, max_node_sat=max_node_sat)
        rig = await Rig.start(
            embedded_ledger,
            tmp_path / "node",
            exposure=config,
            bitcoind=BITCOIND,
            **wallets.setting("builtin"),
        )
        rigs.append(rig)
        if wallet_sat:
            await deposit(rig, wallet_sat)
        await rig.bench.open_from(rig.alice, funding_sat=10_000_000, **alices)
        await rig.bench.open_from(rig.bob, funding_sat=9_000_000, push_msat=8_000_000_000)
        await rig.seen()
        return rig

    yield started
    for rig in rigs:
        await rig.bench.drop()
        assert not rig.bench.runtime.failures


def secret(n):
    return sha256(b"%d" % n)


async def is_forwarded(rig, sat, **options):
    htlc_id = rig.bob.channel.next_received_id
    await rig.forward(secret(rig.alice.channel.next_offered_id), sat * 1_000, **options)
    return htlc_id in rig.bob.channel.received


async def bob_settles(rig):
    known = {sha256(secret(n)): secret(n) for n in range(rig.alice.channel.next_offered_id)}
    for htlc in list(rig.bob.channel.received.values()):
        rig.bob.do(rig.bob.half, ev.Fulfill(htlc.id, known[htlc.payment_hash]))
    await rig.bench.settle()


async def is_taken(rig, peer, sat, **options):
    failed = len(peer.told(fx.HtlcFailed))
    await rig.pay_us(peer, (await rig.ask("invoice", amount_msat=sat * 1_000, **options))["bolt11"])
    return len(peer.told(fx.HtlcFailed)) == failed


async def alice_sends(rig, sat, payment_hash, **fields):
    us, expiry = rig.bench.backend.node_id, rig.height + 60
    last = HopPayload(amt_to_forward=sat * 1_000, outgoing_cltv_value=expiry, **fields)
    await rig.add(rig.alice, sat * 1_000, payment_hash, expiry, onion(us, payment_hash, (us, last)))


async def alarms(rig):
    return " ".join(f"{each['text']} {each['remedy']}" for each in await rig.ask("alarms"))


async def shown(rig, peer):
    return (await rig.ask("channels", node_id=peer.node_id.hex()))[0]


async def fees_rise(rig, sat_per_vbyte):
    rig.ledger.sat_per_vbyte = sat_per_vbyte
    await rig.blocks()


async def test_an_empty_wallet_takes_only_small_payments_until_the_advised_deposit_confirms(start):
    rig = await start()
    assert await is_taken(rig, rig.alice, 50_000)
    assert await is_taken(rig, rig.alice, 50_000), "a settled payment no longer counts"
    assert not await is_taken(rig, rig.alice, 50_001)
    assert "send at least 30,000 sat" in await alarms(rig)
    assert "30,000 sat" in (await rig.ask("invoice", amount_msat=LARGE * 1_000))["warning"]
    rig.ledger.rpc("sendtoaddress", (await rig.ask("newaddress"))["address"], 0.0003)
    await rig.blocks(empty=True)
    assert not await is_taken(rig, rig.alice, LARGE), "its sender can still double-spend it"
    await rig.blocks()
    assert await is_taken(rig, rig.alice, LARGE)
    assert "refused" not in await alarms(rig)


async def test_a_keysend_and_a_forward_need_the_wallet_too(start):
    rig = await start()
    await alice_sends(rig, LARGE, sha256(secret(99)), keysend_preimage=secret(99))
    assert not await is_forwarded(rig, LARGE)
    assert len(rig.alice.told(fx.HtlcFailed)) == 2


async def test_trust_covers_only_the_named_peer(start):
    rig = await start()
    assert not await is_taken(rig, rig.alice, LARGE)
    assert f"exposure.trusted_peers '[{rig.alice.node_id.hex()}]'" in await alarms(rig)
    await rig.ask("setconfig", values={"exposure.trusted_peers": [rig.alice.node_id.hex()]})
    assert await is_taken(rig, rig.alice, LARGE)
    assert not await is_forwarded(rig, LARGE)


async def test_the_smallest_wallet_that_is_accepted_claims_from_a_padded_commitment(start):
    rig = await start(25_000)
    await rig.ask("setconfig", values={"exposure.trusted_peers": [rig.bob.node_id.hex()]})
    assert await is_forwarded(rig, LARGE, ahead=10)
    expiry = rig.height + 90
    assert not await is_forwarded(rig, LARGE)
    rig.alice.do(rig.alice.half, ev.ProposeFeerate(253))
    assert all([await is_forwarded(rig, 400, ahead=500) for _ in range(29)])
    await rig.leave(rig.alice)
    await bob_settles(rig)
    await rig.mine(58)
    assert await claimed_in_time(rig, expiry)


async def test_more_channels_and_node_ids_do_not_raise_the_limits(start):
    rig = await start(max_node_sat=70_000)
    assert await is_taken(rig, rig.alice, 30_000, hold=True)
    await rig.bench.open_from(rig.alice)
    assert not await is_taken(rig, rig.alice, 30_000, hold=True)
    assert await is_taken(rig, rig.bob, 30_000, hold=True)
    carol = await rig.peer("carol")
    await rig.bench.open_from(carol)
    await rig.restart()
    await rig.meet(carol)
    assert not await is_taken(rig, carol, 10_001)
    assert await is_taken(rig, carol, 10_000)
    assert (await shown(rig, rig.alice))["exposure_msat"] == 30_000_000
    samples = {
        (s.name, *s.labels.values()): s.value for m in metrics._exposure(rig.bench.backend) for s in m.samples
    }
    assert (samples["lnnode_exposure_sat", "node"], samples["lnnode_exposure_sat", "peer"]) == (
        60_000,
        30_000,
    )
    assert samples["lnnode_exposure_refused_total", "wallet"] == 1


async def test_a_loss_counts_after_its_channel_is_gone(start):
    rig = await start(max_node_sat=500, push_msat=0)
    assert await is_taken(rig, rig.alice, 300, hold=True, preimage=secret(0).hex())
    await rig.leave(rig.alice)
    await rig.ask("settle", preimage=secret(0).hex())
    await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.mine(190)
    await rig.blocks()
    assert not await is_taken(rig, rig.bob, 201)
    await rig.mine(100)
    await rig.bench.until(lambda: not rig.bench.backend.channels.closing)
    await rig.restart()
    await rig.meet(rig.bob)
    assert [await is_taken(rig, rig.bob, sat) for sat in (201, 200)] == [False, True]


async def test_a_write_off_counts_before_and_after_the_peer_takes_it(start, monkeypatch):
    rig = await start(RICH)
    assert await is_forwarded(rig, 3_000, ahead=10)
    await rig.mine(86)
    assert not rig.alice.channel.offered
    assert (await shown(rig, rig.bob))["peer_exposure_msat"] == 3_000_000
    await bob_settles(rig)
    await rig.blocks()
    await rig.restart()
    assert (await shown(rig, rig.bob))["peer_exposure_msat"] == 3_000_000
    monkeypatch.setattr(losses, "LOSS_MEMORY_BLOCKS", 2)
    await rig.blocks()
    assert (await shown(rig, rig.bob))["peer_exposure_msat"] == 0


async def test_running_totals_equal_a_recount_and_return_to_zero(start):
    rig = await start(RICH)
    limit = rig.bench.backend.chain.htlc_limit
    assert all([await is_forwarded(rig, sat) for sat in (100, 1_000, 20_000, 20_000, 20_000, LARGE)])
    running = limit.of_peers_msat, limit.needed_sat
    limit.recount()
    assert (limit.of_peers_msat, limit.needed_sat) == running
    await bob_settles(rig)
    assert (limit.of_peers_msat, limit.needed_sat) == ([0, 0], 0)


async def test_a_withdrawal_leaves_what_the_htlcs_count_on(start):
    rig = await start(RICH)
    assert await is_forwarded(rig, LARGE)
    await rig.ask("withdraw", address=rig.ledger.rpc("getnewaddress"))
    await rig.blocks()
    assert 40_000 < rig.bench.backend.chain.reserve.wallet_sat < 60_000
    assert (await shown(rig, rig.alice))["exposure_msat"] == 0


async def test_a_hold_invoice_is_not_settled_while_the_wallet_could_not_claim_it(start):
    rig = await start(25_000)
    assert await is_taken(rig, rig.alice, LARGE, hold=True, preimage=secret(0).hex())
    await fees_rise(rig, 30)
    with pytest.raises(Refused, match="send at least") as refusal:
        await rig.ask("settle", preimage=secret(0).hex())
    assert refusal.value.error_code is ErrorCode.NOT_ENFORCEABLE
    assert not rig.alice.told(fx.HtlcFulfilled)
    await deposit(rig, 50_000)
    await rig.ask("settle", preimage=secret(0).hex())
    assert rig.alice.told(fx.HtlcFulfilled)


async def test_a_small_last_part_does_not_release_the_preimage_of_an_unenforceable_one(start):
    rig = await start(25_000)
    await rig.ask("setconfig", values={"exposure.trusted_peers": [rig.bob.node_id.hex()]})
    invoice = bolt11.decode((await rig.ask("invoice", amount_msat=(LARGE + 1) * 1_000))["bolt11"])
    data = PaymentData(invoice.payment_secret, invoice.amount_msat)
    await alice_sends(rig, LARGE, invoice.payment_hash, payment_data=data)
    await fees_rise(rig, 30)
    alice, rig.alice = rig.alice, rig.bob
    await alice_sends(rig, 1, invoice.payment_hash, payment_data=data)
    assert rig.bob.told(fx.HtlcFailed)
    assert alice.channel.offered


async def test_an_interceptor_neither_sees_nor_settles_what_cannot_be_enforced(start):
    rig = await start(25_000)
    interceptor = rig.bench.backend.interceptor
    listening = interceptor.listen()
    await anext(listening)
    for n in range(2):
        await rig.forward(secret(n), LARGE * 1_000)
    (held,) = interceptor.held
    await fees_rise(rig, 30)
    with pytest.raises(Refused, match="stays held"):
        await interceptor.settle(held.htlc.key, secret(0))
    await listening.aclose()


async def test_htlcs_whose_fee_cap_is_below_the_cpfp_count_with_a_full_wallet(start):
    rig = await start(RICH)
    await fees_rise(rig, 50)
    assert [await is_forwarded(rig, sat) for sat in (150_000, 40_000, LARGE)] == [False, True, True]


@pytest.mark.parametrize(
    ("enforce", "feerate_per_kw", "takes_large"),
    [(True, 5_000, False), (None, 2_000, True), (None, 1_000, False)],
)
async def test_a_channel_without_anchors(start, enforce, feerate_per_kw, takes_large):
    rig = await start(RICH, enforce=enforce, type=NO_ANCHORS, feerate_per_kw=feerate_per_kw)
    assert await is_forwarded(rig, 40_000)
    assert await is_forwarded(rig, LARGE) == takes_large
    assert await is_taken(rig, rig.alice, LARGE) == takes_large


async def test_after_a_start_the_fallback_feerate_excuses_no_cheap_commitment(start):
    rig = await start(RICH, enforce=None, type=NO_ANCHORS, feerate_per_kw=2_600)
    rig.ledger.sat_per_vbyte = 50
    await rig.restart()
    await rig.meet(rig.alice, rig.bob)
    assert [await is_forwarded(rig, sat) for sat in (40_000, LARGE)] == [True, False]


async def test_without_anchors_the_feerate_cannot_be_dropped_under_an_htlc(start):
    rig = await start(RICH, enforce=None, type=NO_ANCHORS, feerate_per_kw=2_600)
    assert await is_forwarded(rig, LARGE)
    rig.alice.do(rig.alice.half, ev.ProposeFeerate(300))
    await rig.bench.settle()
    assert rig.channel(rig.alice).local_commit.feerate_per_kw == 2_600


@pytest.mark.parametrize("ahead", [10, 500])
async def test_small_htlcs_do_not_raise_what_is_written_off(start, ahead):
    rig = await start(RICH, enforce=None)
    rig.bob = await rig.peer("carol")
    await rig.bench.open_to(rig.bob, 2_000_000, 0)
    assert all([await is_forwarded(rig, 360, ahead=ahead) for _ in range(20)])
    assert await is_forwarded(rig, 4_500, ahead=10)
    await rig.mine(12)
    assert rig.channel(rig.bob).phase is ChannelLifecycle.FORCE_CLOSED


@pytest.mark.parametrize("enforce", [None, False])
async def test_an_upgraded_node_goes_on_receiving_and_has_an_alarm_until_its_operator_chooses(start, enforce):
    rig = await start(enforce=enforce)
    assert await is_taken(rig, rig.alice, LARGE)
    assert ("lnnode config set exposure.enforce true" in await alarms(rig)) == (enforce is None)
    await rig.ask("setconfig", values={"exposure.enforce": True})
    assert not await is_taken(rig, rig.alice, LARGE)
