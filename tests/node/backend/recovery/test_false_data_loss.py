"""Nothing that Carol does with her own channel makes a current database look stale, or stops the claim of Alice's HTLC."""

import pytest
import wallets
from abandoned_opens import elapse, send
from chain_rig import Rig
from contract_kit import confirmed, spend
from full_blocks import HTLC_SAT, claimed_in_time, deposit
from msgspec.structs import replace
from planting import planted

from node.bitcoin.scripts import p2wsh
from node.bitcoin.transaction import Transaction, TxIn, TxOut, parse, txid_of
from node.channel import effects as fx
from node.channel import events as ev
from node.channel import limits
from node.channel.commitments import published
from node.channel.deadlines import CLOSE_FOR_FULFILLED_BLOCKS
from node.channel.fundings import on_candidates
from node.channel.interactive.model import Contribution
from node.channel.opening import channel_id_of, funded, output_script, sign_first, take_first
from node.config.features import FeaturesConfig
from node.crypto.hashes import hash160
from node.link import messages as lm
from node.wire import bolt1, bolt2
from node.wire.features import ChannelType

pytestmark = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)
SECRET = b"s" * 32
SPLICING = FeaturesConfig(splicing=True)


@pytest.fixture
def features():
    return FeaturesConfig()


@pytest.fixture
async def rig(ledger, tmp_path, features):
    made = await Rig.start(ledger, tmp_path / "node", features=features, **wallets.setting("builtin"))
    ledger.builtin = wallets.Watcher(made.bench)
    await deposit(made, 50_000_000, 50_000_000)
    yield made
    await made.bench.drop()
    assert not made.bench.runtime.failures


@pytest.fixture
async def expiry(rig):
    """Of Alice's HTLC, which Bob holds. She has stayed away since a restart that lost nothing."""
    await rig.bench.open_from(rig.alice, funding_sat=10_000_000, push_msat=0)
    await rig.bench.open_from(rig.bob, funding_sat=9_000_000, push_msat=8_000_000_000)
    await rig.forward(SECRET, HTLC_SAT * 1_000, ahead=30)
    await rig.leave(rig.alice)
    await rig.restart()
    await rig.meet(rig.bob)
    return rig.height + 110


async def assert_claimed(rig, expiry):
    rig.bob.do(rig.bob.half, ev.Fulfill(0, SECRET))
    await rig.bench.settle()
    assert rig.channel(rig.bob).totals.sent_msat == HTLC_SAT * 1_000
    await rig.mine(expiry - CLOSE_FOR_FULFILLED_BLOCKS - rig.height)
    is_claimed = await claimed_in_time(rig, expiry)
    assert is_claimed, (rig.channel(rig.alice).phase, [each["code"] for each in await rig.ask("alarms")])


async def broadcast(rig, tx):
    rig.ledger.rpc("sendrawtransaction", tx.hex())
    await elapse(rig, 1)
    await rig.seen()


async def first_commitment(rig, peer, txid):
    """The peer's, signed by both, for output 0 of any transaction."""
    half, (_, script, sat) = peer.halves.pop(), peer.funding
    stand_in = Transaction(2, (TxIn(txid, 0, 0, witness=(b"x",)),), (TxOut(sat, script),), 0)
    channel, _ = funded(half.channel, ev.FundingTxBuilt(stand_in.serialize(), 0), half.keys)
    channel = replace(channel, channel_id=channel_id_of(txid, 0), funding=replace(channel.funding, txid=txid))
    channel, signature = sign_first(channel, half.keys)
    await send(rig, peer, bolt2.FundingCreated(half.channel.channel_id, txid, 0, signature))
    (signed,) = [each for each in peer.heard if isinstance(each, bolt2.FundingSigned)]
    return parse(published(take_first(channel, half.keys, signed.signature), half.keys))


@pytest.mark.parametrize("where", ["mempool", "one_block", "funded_earlier"])
async def test_a_funding_nested_in_p2sh_proves_no_data_loss(rig, expiry, where):
    """Our signature does not cover the scriptSig, and the txid does."""
    (coin,), carol = confirmed(rig.ledger, 200_000), await rig.peer("carol")
    carol.open(rig.bench.backend.node_id, funding_sat=100_000, push_msat=0)
    await rig.bench.settle()
    _, program, sat = carol.funding
    funding = spend(coin, first=[TxOut(sat, b"\xa9\x14" + hash160(program) + b"\x87")])
    if where == "funded_earlier":
        await broadcast(rig, funding.raw)
        await rig.blocks(2)
    tx = await first_commitment(rig, carol, txid_of(funding.raw))
    tx = replace(tx, inputs=(replace(tx.inputs[0], script_sig=b"\x22" + program),))
    if where == "one_block":
        rig.ledger.mine_only(funding.raw, tx.serialize())
    else:
        if where == "mempool":
            await broadcast(rig, funding.raw)
        await broadcast(rig, tx.serialize())
    await rig.blocks(1)
    await assert_claimed(rig, expiry)


async def splicing_peer(rig):
    peer, frontend = rig.bench.peer("carol"), rig.bench.frontend("splicing", hello=False)
    peer.chain = rig.alice.chain
    frontend.tell(lm.Hello(1, 1, "splicing", "test", capabilities=(lm.INTERACTIVE_TX,)))
    await rig.bench.connect(peer, frontend)
    await rig.bench.settle()
    return peer


async def splice_out(rig, peer, sat):
    outputs = (TxOut(sat - 3_000, p2wsh(b"\x51")),)
    peer.do(peer.half, ev.StartSplice(5, -sat, 2_500, Contribution(outputs=outputs)))
    await rig.seen()
    assert rig.channel(peer).splicing.candidates, peer.told(fx.CommandReply)[-1]
    return rig.channel(peer).splicing.candidates[0]


async def lock(rig, peer, splice):
    await rig.blocks(6)
    info = rig.channel(peer).splicing.candidates[0].info
    script = output_script(peer.channel)
    peer.do(peer.half, ev.FundingConfirmed(info.height, info.tx_index, script, splice.sat, splice.outpoint))
    peer.do(peer.half, ev.NewBlock(rig.height))
    await rig.seen()
    assert rig.channel(peer).funding_sat == splice.sat


@pytest.mark.parametrize("features", [replace(SPLICING, zero_fee_commitments=True)])
@pytest.mark.parametrize("count", [pytest.param(1, id="control"), pytest.param(4, id="all_dust")])
async def test_a_commitment_that_equals_ours_proves_no_data_loss(rig, expiry, count):
    """With every balance trimmed, both sides' commitments have the shared anchor alone, and one txid."""
    carol, kind = await splicing_peer(rig), ChannelType(anchors=False, zero_fee=True)
    await rig.bench.open_from(carol, funding_sat=100_000, push_msat=0, type=kind, feerate_per_kw=0)
    await lock(rig, carol, await splice_out(rig, carol, 98_700))
    # for Carol alone: the node takes no step meanwhile
    with planted(limits, "_check_own_balance", lambda *_, **__: None):
        for _ in range(count):
            carol.do(carol.half, ev.Add(9, 300_000, bytes(32), rig.height + 200, bytes(1_366)))
    carol.do(carol.half, ev.SignCommitment())
    receive = carol.receive

    def without_revoking(raw):
        receive(raw)
        carol.outbox.clear()

    carol.receive = without_revoking
    await rig.seen()
    assert len(rig.channel(carol).received) == (count == 1), "her reserve keeps an output"
    rig.ledger.mine_only(rig.commitment_of(carol))
    await rig.seen()
    await assert_claimed(rig, expiry)


@pytest.mark.parametrize("features", [SPLICING])
@pytest.mark.parametrize("is_spliced", [False, True])
async def test_a_commitment_beside_an_unlocked_splice_proves_no_data_loss(rig, expiry, is_spliced):
    carol = await splicing_peer(rig)
    await rig.bench.open_from(carol)
    splice = await splice_out(rig, carol, 100_000)
    revoked = published(next(on_candidates(carol.channel)) if is_spliced else carol.channel, carol.half.keys)
    await rig.pay_us(carol, (await rig.ask("invoice", amount_msat=300_000_000))["bolt11"])
    rig.ledger.mine_only(*[splice.splice.tx] * is_spliced, revoked)
    await rig.blocks(4)
    assert_swept(rig, revoked)
    await assert_claimed(rig, expiry)


def assert_swept(rig, tx):
    outputs = [n for n, output in enumerate(parse(tx).outputs) if output.sat > 330]
    assert not any(rig.ledger.rpc("gettxout", txid_of(tx)[::-1].hex(), n, False) for n in outputs)


async def test_a_breach_that_a_reorg_puts_in_place_of_a_mutual_close_is_punished(rig, expiry):
    carol = await rig.peer("carol")
    await rig.bench.open_from(carol)
    revoked = rig.commitment_of(carol)
    await rig.pay_us(carol, (await rig.ask("invoice", amount_msat=300_000_000))["bolt11"])
    await rig.ask("close", channel_id=rig.id_of(carol))
    await rig.blocks(2)
    rig.ledger.rpc("invalidateblock", rig.ledger.rpc("getblockhash", rig.channel(carol).spent.height))
    rig.ledger.mine_only(revoked)
    rig.ledger.mine_only()
    await rig.blocks(4)
    assert_swept(rig, revoked)
    await assert_claimed(rig, expiry)


@pytest.mark.parametrize("number", [1, 2**48])
async def test_an_old_backup_and_invented_numbers_prove_no_data_loss(rig, expiry, number):
    carol = await rig.peer("carol")
    await rig.bench.open_from(carol)
    await elapse(rig, 70)
    await elapse(rig, 70)
    blob = next(each for each in carol.heard if isinstance(each, bolt1.PeerStorage)).blob
    await rig.restart()
    await rig.meet(rig.bob)
    channel_id = carol.halves.pop().channel.channel_id
    await rig.meet(carol)
    await send(rig, carol, bolt1.PeerStorageRetrieval(blob))
    await send(rig, carol, bolt2.ChannelReestablish(channel_id, number, number, bytes(32), carol.node_id))
    await assert_claimed(rig, expiry)
