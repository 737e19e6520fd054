"""PSBTs that the node's wallet funds and signs, and PSBT opens whose transaction is withheld, published or abandoned."""

import struct
from base64 import b64decode

import pytest
import wallets
import wallycore as wally
from contract_kit import ELSEWHERE
from msgspec.structs import replace

from node.bitcoin.addresses import address_of, script_of
from node.bitcoin.psbt import template
from node.bitcoin.psbt_editor import Psbt
from node.bitcoin.transaction import Transaction, TxIn, TxOut, parse, txid_of
from node.channel.commitments import published
from node.channel.model import ChannelLifecycle, FundingTxInfo
from node.channel.opening import _with_first_balances, sign_first
from node.errors import DoesNotExist, Invalid, Refused
from node.schema.opening import ChannelRequest
from node.wire import bolt2, codec

SAT = 300_000
ADDRESS = address_of(ELSEWHERE, "regtest")

pytestmark = [wallets.ON_BUILTIN, pytest.mark.parametrize("ledger", ["embedded"], indirect=True)]


@pytest.fixture(autouse=True)
async def one_utxo(rig):
    rig.ledger.give(1_000_000)
    await rig.seen()


async def begin(rig, peer, *, publish=False):
    return await rig.ask("openpsbt", channels=[ChannelRequest(peer.node_id.hex(), SAT)], publish=publish)


async def funded(rig, *outputs, **more):
    return await rig.ask("walletfundpsbt", psbt=template(outputs), holder="me", feerate_per_kw=1_000, **more)


async def signed(rig, psbt):
    return Psbt(b64decode((await rig.ask("walletsignpsbt", psbt=psbt))["psbt"])).finalize()


async def paying(rig, *opens):
    outputs = [TxOut(SAT, script_of(opened["outputs"][0]["address"], "regtest")) for opened in opens]
    return await signed(rig, (await funded(rig, *outputs))["psbt"])


async def finish(rig, opened, tx):
    return await rig.ask("fundpsbt", open_id=opened["open_id"], psbt=tx.hex())


async def withheld(rig):
    opened = await begin(rig, rig.alice)
    tx = await paying(rig, opened)
    channel_id = (await finish(rig, opened, tx))["channel_id"]
    await rig.seen()
    return channel_id, tx


async def inbound(rig, peer, name, index):
    """The peer opens a channel whose funding_created names this output."""
    peer.open(rig.bench.backend.node_id, push_msat=0)
    await rig.bench.until(lambda: peer.channel.phase is ChannelLifecycle.FUNDING_TX)
    lying = _with_first_balances(replace(peer.channel, funding=FundingTxInfo(name, index)))
    signature = sign_first(lying, peer.half.keys)[1]
    peer.outbox.append(codec.encode(bolt2.FundingCreated(lying.channel_id, name, index, signature)))
    await rig.bench.until(lambda: rig.bench.backend.channels.at((name, index)))
    await rig.bench.settle()


async def restart_after_the_lease(rig):
    await rig.restart()
    rig.bench.runtime.time_s += 601
    assert not any(coin["lease"] for coin in await rig.ask("coins"))


async def two_utxos_and_a_reserve(rig):
    await rig.ask("open", node_id=rig.bob.node_id.hex(), funding_sat=SAT)
    await rig.blocks(1)
    return sorted(await rig.ask("coins"), key=lambda coin: coin["sat"])


def spending_all(coins, *outputs):
    inputs = tuple(TxIn(bytes.fromhex(coin["txid"])[::-1], coin["output"]) for coin in coins)
    rest = TxOut(sum(coin["sat"] for coin in coins) - sum(paid.sat for paid in outputs) - 2_000, ELSEWHERE)
    return Psbt.of(Transaction(2, inputs, (*outputs, rest), 0)).serialize().hex()


def mempool(rig):
    return rig.ledger.rpc("getrawmempool")


@wallets.ON_BOTH_WALLETS
async def test_a_funded_psbt_pays_its_outputs_and_its_lease_survives_a_restart(rig):
    made = await funded(rig, TxOut(SAT, ELSEWHERE))
    tx = Psbt(b64decode(made["psbt"])).tx
    (change,) = made["change_indexes"]
    assert tx.outputs[1 - change] == TxOut(SAT, ELSEWHERE)
    assert tx.outputs[change].sat == 1_000_000 - SAT - made["fee_sat"]
    await rig.restart()
    assert [coin["lease"] for coin in await rig.ask("coins")] == [
        {"holder": "me", "until_s": made["until_s"]}
    ]
    with pytest.raises(Refused, match=r"(?i)insufficient funds"):
        await rig.ask("withdraw", address=ADDRESS, amount_sat=20_000)
    sent = await rig.ask("broadcast", tx=(await signed(rig, made["psbt"])).hex())
    assert mempool(rig) == [sent["txid"]]


async def test_a_taproot_input_is_signed(rig):
    address = (await rig.ask("newaddress", address_type="bech32m"))["address"]
    await rig.ask("withdraw", address=address)
    await rig.blocks(1)
    tx = await signed(rig, (await funded(rig, TxOut(SAT, ELSEWHERE)))["psbt"])
    assert [len(spend.witness) for spend in parse(tx).inputs] == [1]
    assert (await rig.ask("broadcast", tx=tx.hex()))["txid"] in mempool(rig)


async def test_a_funded_psbt_has_previous_transactions_and_key_paths(rig):
    answer = await funded(rig, TxOut(SAT, ELSEWHERE))
    psbt, ours = wally.psbt_from_base64(answer["psbt"], 0), Psbt(b64decode(answer["psbt"]))
    assert wally.tx_get_txid(wally.psbt_get_input_utxo(psbt, 0)) == ours.tx.inputs[0].txid
    assert wally.psbt_get_output_keypaths_size(psbt, answer["change_indexes"][0]) == 1
    fingerprint, *path = struct.unpack("<4s5I", wally.psbt_get_input_keypath(psbt, 0, 0))
    (account,) = (
        each for each in await rig.bench.backend.wallet.wallet_accounts() if each.address_type == "bech32"
    )
    child = wally.bip32_key_from_parent_path(
        wally.bip32_key_from_base58(account.xpub), path[3:], wally.BIP32_FLAG_KEY_PUBLIC
    )
    assert fingerprint.hex() == account.fingerprint
    assert ours.utxo(0).script[2:] == wally.hash160(wally.bip32_key_get_pub_key(child))


async def test_psbts_keep_the_anchor_reserve_together(rig):
    small, *large = await two_utxos_and_a_reserve(rig)
    with pytest.raises(Refused, match="anchor reserve"):
        await rig.ask("walletsignpsbt", psbt=spending_all([small, *large]))
    await rig.ask("walletfundpsbt", psbt=spending_all(large), holder="me", feerate_per_kw=500)
    await rig.restart()
    for name, more in (("walletfundpsbt", {"holder": "me", "feerate_per_kw": 500}), ("walletsignpsbt", {})):
        with pytest.raises(Refused, match="anchor reserve"):
            await rig.ask(name, psbt=spending_all([small]), **more)


async def test_the_wallet_signs_no_channel_and_nothing_that_a_funding_needs(rig):
    _, tx = await withheld(rig)

    def spending(outpoint):
        return Psbt.of(Transaction(2, (TxIn(*outpoint),), (TxOut(1_000, ELSEWHERE),), 0)).serialize().hex()

    with pytest.raises(Refused, match="needed by a funding transaction"):
        await rig.ask("walletsignpsbt", psbt=spending(parse(tx).inputs[0].outpoint))
    await rig.ask("broadcast", tx=tx.hex())
    answer = await rig.ask("walletsignpsbt", psbt=spending(rig.channel(rig.alice).funding.outpoint))
    assert answer["signed_inputs"] == []


async def test_a_withheld_funding_waits_across_restarts_and_blocks_and_keeps_its_inputs(rig):
    _, tx = await withheld(rig)
    await restart_after_the_lease(rig)
    await rig.blocks(2)
    assert not mempool(rig)
    assert not rig.channel(rig.alice).depth
    with pytest.raises(Refused, match=r"(?i)insufficient funds"):
        await rig.ask("withdraw", address=ADDRESS, amount_sat=20_000)
    assert not rig.bench.backend.chain.fundings.funding_inputs, "a fee bump may take them"
    rig.ledger.failing["sendrawtransaction"] = -1
    sent = await rig.ask("broadcast", tx=tx.hex())
    rig.ledger.failing.clear()
    await rig.restart()
    await rig.bench.until(lambda: mempool(rig) == [sent["txid"]])


async def test_two_opens_share_a_transaction_that_goes_out_only_when_both_have_signed(rig):
    first, last = await begin(rig, rig.alice), await begin(rig, rig.bob, publish=True)
    tx = await paying(rig, first, last)
    with pytest.raises(Invalid, match=f"also pays the open {first['open_id']}"):
        await finish(rig, last, tx)
    await finish(rig, first, tx)
    with pytest.raises(Refused, match=f"pays the open {last['open_id']}"):
        await rig.ask("broadcast", tx=tx.hex())
    assert not mempool(rig)
    assert [(await finish(rig, last, tx))["funding_txid"]] == mempool(rig)
    for peer in rig.bench.peers:
        await rig.bench._confirm(peer)


async def test_a_peers_open_that_names_our_output_is_no_signature_for_it(rig):
    opened = await begin(rig, rig.alice)
    tx = await paying(rig, opened)
    await rig.ask("cancelpsbt", open_id=opened["open_id"])
    index = [output.sat for output in parse(tx).outputs].index(SAT)
    await inbound(rig, rig.bob, txid_of(tx), index)
    with pytest.raises(Refused, match=f"pays the open {opened['open_id']}"):
        await rig.ask("broadcast", tx=tx.hex())


async def test_a_withheld_channel_is_abandoned_only_by_force_and_its_funding_is_then_refused(rig):
    channel_id, tx = await withheld(rig)
    with pytest.raises(Refused, match=f"force: {SAT} sat are lost"):
        await rig.ask("abandonchannel", channel_id=channel_id)
    await rig.ask("abandonchannel", channel_id=channel_id, force=True)
    with pytest.raises(Refused, match="pays the open"):
        await rig.ask("broadcast", tx=tx.hex())
    await restart_after_the_lease(rig)
    assert await rig.ask("channels") == []
    with pytest.raises(Refused, match="pays the open"):
        await rig.ask("broadcast", tx=tx.hex())
    assert (await rig.ask("withdraw", address=ADDRESS))["txid"] in mempool(rig)


@pytest.mark.parametrize("how", ["by another", "evicted", "confirmed", "bitcoind is away"])
async def test_a_channel_whose_funding_may_be_out_is_never_abandoned(rig, how):
    channel_id, tx = await withheld(rig)
    if how == "evicted":
        rig.ledger.failing["sendrawtransaction"] = -1
        await rig.ask("broadcast", tx=tx.hex())
    elif how == "bitcoind is away":
        rig.ledger.failing["gettxout"] = -1
    else:
        rig.ledger.rpc("sendrawtransaction", tx.hex())
    if how == "confirmed":
        await rig.blocks(1)
    with pytest.raises(Refused):
        await rig.ask("abandonchannel", channel_id=channel_id, force=True)
    assert rig.channel(rig.alice).phase is not ChannelLifecycle.CLOSED
    if how == "evicted":
        rig.ledger.failing.clear()
        await rig.blocks(1)


async def test_a_peers_open_that_was_never_funded_is_abandoned(rig):
    await inbound(rig, rig.bob, b"\7" * 32, 0)
    await rig.seen()
    await rig.ask("abandonchannel", channel_id=rig.id_of(rig.bob))
    assert await rig.ask("channels") == []


async def test_after_a_restart_only_the_open_that_was_signed_counts_as_funded(rig):
    first, last = await begin(rig, rig.alice), await begin(rig, rig.bob)
    tx = await paying(rig, first, last)
    opened = await finish(rig, first, tx)
    await rig.restart()
    assert await finish(rig, first, tx) == opened
    with pytest.raises(DoesNotExist, match="restart has ended it"):
        await finish(rig, last, tx)


@pytest.mark.parametrize("is_mined", [False, True])
async def test_a_funding_that_is_already_spent_is_not_taken_for_an_unbroadcast_one(rig, is_mined):
    channel_id, tx = await withheld(rig)
    commitment = published(rig.alice.channel, rig.alice.half.keys)
    await rig.bench.drop()
    for raw in (tx, commitment):
        rig.ledger.rpc("sendrawtransaction", raw.hex())
    if is_mined:
        rig.ledger.mine()
    rig.ledger.failing |= {"getblock": -1, "gettxspendingprevout": -1}  # so it cannot catch up yet
    await rig.bench.start()
    with pytest.raises(Refused, match="not read all blocks" if is_mined else "has been broadcast"):
        await rig.ask("abandonchannel", channel_id=channel_id, force=True)
    rig.ledger.failing.clear()
    await rig.blocks(1)
    await rig.bench.until(lambda: rig.channel(rig.alice).phase is ChannelLifecycle.FORCE_CLOSED)


async def test_a_withheld_funding_that_another_broadcasts_is_looked_after_from_then_on(rig):
    _, tx = await withheld(rig)
    rig.ledger.rpc("sendrawtransaction", tx.hex())
    chain = rig.bench.backend.chain
    chain.unbroadcast.on_tick(rig.bench.backend.openings.external)
    await rig.bench.until(lambda: chain.publisher.unconfirmed_fundings() == [tx])
    await rig.restart()
    assert not rig.bench.backend.chain.fundings.withheld


async def test_a_signed_psbt_counts_as_spent(rig):
    small, *large = await two_utxos_and_a_reserve(rig)
    await rig.ask("walletsignpsbt", psbt=spending_all(large))
    assert sum(bool(coin["lease"]) for coin in await rig.ask("coins")) == len(large)
    with pytest.raises(Refused, match="anchor reserve"):
        await rig.ask("walletsignpsbt", psbt=spending_all([small]))


async def test_a_withheld_funding_counts_as_spent_after_its_lease(rig):
    small, *large = await two_utxos_and_a_reserve(rig)
    opened = await begin(rig, rig.alice)
    output = TxOut(SAT, script_of(opened["outputs"][0]["address"], "regtest"))
    tx = await signed(rig, spending_all(large, output))
    await finish(rig, opened, tx)
    await restart_after_the_lease(rig)
    with pytest.raises(Refused, match="anchor reserve"):
        await rig.ask("walletsignpsbt", psbt=spending_all([small]))
