"""Force closes of zero-conf channels whose funding no block holds: it pays too little, or no mempool has it."""

import pytest
from backend_bench import CONFIG
from fee_bump_steps import EMBEDDED
from msgspec.structs import replace
from wallets import ON_BOTH_WALLETS, ON_BUILTIN

from node.channel import effects as fx

pytestmark = ON_BUILTIN
HTLC_MSAT = 200_000_000


async def open_cheaply(rig, peer):
    """Our zero-conf channel, whose funding pays about 1 sat/vB; its txid."""
    terms = peer.terms
    peer.terms = lambda node_id: replace(terms(node_id), allows_zero_conf=True)
    made = await rig.ask(
        "open",
        node_id=peer.node_id.hex(),
        funding_sat=1_000_000,
        push_msat=300_000_000,
        announce=False,
        zero_conf=True,
        feerate_per_kw=260,
    )
    return made["funding_txid"]


async def forward_to_bob(rig, *utxos_sat):
    """Bob holds an HTLC in such a channel; the txid of its funding."""
    rig.ledger.rpc("sendmany", "", {rig.ledger.address(): each / 1e8 for each in utxos_sat})
    await rig.bench.open_from(rig.alice)
    funding = await open_cheaply(rig, rig.bob)
    await rig.forward(b"1" * 32, HTLC_MSAT)
    assert rig.bob.receives
    return funding


async def force_close(rig, peer):
    await rig.ask("forceclose", channel_id=rig.id_of(peer))
    await rig.seen()


def commitment(rig, peer):
    return rig.channel(peer).local_commit.txid[::-1].hex()


def sat_per_vbyte(rig):
    """Of the commitment to Bob, with all that pays for it or that it pays for."""
    rpc, name = rig.ledger.rpc, commitment(rig, rig.bob)
    entries = rpc("getrawmempool", True)
    child = next((each for each in entries if name in entries[each]["depends"]), name)
    return entries[child]["fees"]["ancestor"] * 1e8 / entries[child]["ancestorsize"]


@ON_BOTH_WALLETS
@pytest.mark.parametrize("utxos_sat", [[3_000_000], [110_000] * 13], ids=["its change", "another UTXO"])
async def test_the_child_of_a_commitment_pays_for_the_funding_too(rig, utxos_sat):
    await forward_to_bob(rig, *utxos_sat)
    rig.ledger.sat_per_vbyte = 30
    await force_close(rig, rig.bob)
    assert 29.5 < sat_per_vbyte(rig) < 31


@EMBEDDED
async def test_a_commitment_that_pays_enough_for_itself_alone_gets_a_child(rig):
    rig.ledger.sat_per_vbyte = 5
    await forward_to_bob(rig, *[110_000] * 13)
    await force_close(rig, rig.bob)
    assert sat_per_vbyte(rig) > 4.9


@EMBEDDED
async def test_after_a_restart_the_child_is_not_taken_for_faster_than_it_is(rig):
    await forward_to_bob(rig, *[110_000] * 13)
    rig.ledger.sat_per_vbyte = 20
    await force_close(rig, rig.bob)
    rig.ledger.sat_per_vbyte = 40
    await rig.restart()
    assert sat_per_vbyte(rig) > 39


async def test_an_evicted_funding_is_brought_back_by_a_child_on_its_change(rig):
    """A package has one generation of parents, so the commitment's child cannot do that."""
    if rig.ledger.version:
        rig.ledger.fund_fillers()
    funding = await forward_to_bob(rig, 3_000_000, 100_000, 100_000)
    rig.ledger.evict(funding)
    rig.ledger.fill_mempool(15)
    rig.ledger.sat_per_vbyte = 30
    await force_close(rig, rig.bob)
    assert commitment(rig, rig.bob) in rig.ledger.rpc("getrawmempool")
    assert sat_per_vbyte(rig) > 29.5


@EMBEDDED
@ON_BOTH_WALLETS
@pytest.mark.parametrize("restarts", [True, False])
async def test_a_funding_that_is_evicted_again_gets_a_better_child(rig, restarts):
    funding = await forward_to_bob(rig, 3_000_000, 100_000, 100_000)
    await force_close(rig, rig.bob)
    for floor in (15, 60):
        rig.ledger.evict(funding)
        rig.ledger.fill_mempool(floor)
        rig.ledger.sat_per_vbyte = floor + 2
        await (rig.restart() if restarts else rig.blocks(1, empty=True))
        assert commitment(rig, rig.bob) in rig.ledger.rpc("getrawmempool")


@EMBEDDED
@ON_BOTH_WALLETS
@pytest.mark.parametrize("spender", ["funding", "withdrawal"])
async def test_that_child_does_not_double_spend_what_builds_on_the_change(rig, spender, wallet_kind):
    funding = await forward_to_bob(rig, 3_000_000, 100_000, 100_000)
    if spender == "funding":
        name = await open_cheaply(rig, await rig.peer("carol"))
    else:
        address = rig.ledger.rpc("getnewaddress")
        name = (await rig.ask("withdraw", address=address, amount_sat=1_500_000))["txid"]
    rig.ledger.evict(funding)
    rig.ledger.fill_mempool(15)
    rig.ledger.sat_per_vbyte = 30
    await force_close(rig, rig.bob)
    assert not rig.ledger.rpc("getrawmempool")
    rig.ledger.fill_mempool(0)
    await rig.blocks(4, empty=True)
    if (wallet_kind, spender) == ("bitcoind", "withdrawal"):  # it would rebroadcast that within 36 hours
        rig.ledger.rpc("sendrawtransaction", rig.ledger.rpc("gettransaction", name)["hex"])
    await rig.bench.until(lambda: name in rig.ledger.rpc("getrawmempool"))


async def test_a_commitment_with_htlcs_follows_its_funding_at_once_however_late_that_is(rig):
    rig.ledger.give(3_000_000)
    rig.bench.config = replace(CONFIG, zero_conf_peers=(rig.alice.node_id.hex(),))
    await rig.restart()
    await rig.meet(rig.alice, rig.bob)
    await rig.bench.open_to(rig.bob)
    rig.alice.open(rig.bench.backend.node_id, zero_conf=True)
    await rig.bench.settle()
    await rig.alice.fund()
    await rig.bench.settle()
    await rig.owed_by_alice(1, 200_000)
    await force_close(rig, rig.alice)
    await rig.blocks(8)
    rig.ledger.mine_only(rig.alice.funding_tx)
    await rig.seen()
    await rig.blocks(1)
    assert rig.channel(rig.alice).is_force_close_confirmed


@pytest.mark.parametrize("is_closed", [True, False])
@EMBEDDED
async def test_no_htlc_is_taken_until_the_rescan_shows_whether_it_was_closed_meanwhile(rig, is_closed):
    """An unconfirmed funding is missing from the UTXO set, and so is one that confirmed and was spent."""
    rig.ledger.give(3_000_000)
    await open_cheaply(rig, rig.bob)
    invoice = await rig.ask("invoice", amount_msat=5_000_000)
    await rig.seen()
    await rig.bench.drop()
    if is_closed:
        rig.ledger.rpc("sendrawtransaction", rig.commitment_of(rig.bob).hex())
        rig.ledger.mine()
    rig.ledger.failing["getblock"] = -1
    await rig.bench.start()
    await rig.seen()
    await rig.meet(rig.bob)
    await rig.pay_us(rig.bob, invoice["bolt11"])
    assert bool(rig.bob.told(fx.HtlcFulfilled)) != is_closed
