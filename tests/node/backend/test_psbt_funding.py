"""Channels funded by an external wallet, which is the miner's wallet of the embedded chain or of Bitcoin Core."""

import asyncio
import base64
import json

import pytest
from backend_bench import ask
from in_process_cli import lnnode
from msgspec.structs import replace

from node.backend.channels.external_funding import MAX_WAITING
from node.bitcoin.transaction import parse
from node.channel import effects as fx
from node.channel.model import ChannelLifecycle
from node.errors import DoesNotExist, Invalid, Refused
from node.operations import psbt as commands
from node.schema.opening import ChannelRequest
from node.wire import bolt2

SAT = 700_000
ON_EMBEDDED = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)
ON_CORE = pytest.mark.parametrize("ledger", ["core"], indirect=True)


@pytest.fixture
async def bench(rig):
    rig.ledger.give(50_000)
    await rig.seen()
    return rig.bench


async def begin(bench, count=1, **more):
    channels = [ChannelRequest(peer.node_id.hex(), SAT + n) for n, peer in enumerate(bench.peers[:count])]
    return await ask(bench, "openpsbt", channels=channels, **more)


async def begin_apart(bench):
    return [
        await ask(bench, "openpsbt", channels=[ChannelRequest(peer.node_id.hex(), SAT)])
        for peer in bench.peers
    ]


def coin(ledger, kind, btc):
    address = ledger.rpc("getnewaddress", "", kind)
    ledger.rpc("sendtoaddress", address, btc)
    (found,) = ledger.rpc("listunspent", 0, 0, [address])
    ledger.rpc("lockunspent", False, [place := {"txid": found["txid"], "vout": found["vout"]}])
    return place


def unsigned(ledger, opened, *, off_by_sat=0, inputs=()):
    outputs = [{each["address"]: (each["sat"] + off_by_sat) / 1e8} for each in opened["outputs"]]
    return ledger.rpc("walletcreatefundedpsbt", list(inputs), outputs)["psbt"]


def signed(ledger, opened, **changes):
    return ledger.rpc("walletprocesspsbt", unsigned(ledger, opened, **changes))["psbt"]


def raw(ledger, psbt):
    return ledger.rpc("finalizepsbt", psbt)["hex"]


async def fund(bench, opened, psbt):
    return await ask(bench, "fundpsbt", open_id=opened["open_id"], psbt=psbt)


def withhold_signature(peer):
    take = peer.take
    peer.take = lambda half, effects: take(
        half, tuple(e for e in effects if not isinstance(getattr(e, "message", None), bolt2.FundingSigned))
    )


async def test_two_channels_after_mistakes_that_cost_nothing(bench, ledger):
    opened = await begin(bench, 2)
    assert await ask(bench, "psbtopens") == [opened]
    good = signed(ledger, opened)
    tx = parse(bytes.fromhex(raw(ledger, good)))
    forged = replace(tx, locktime=tx.locktime ^ 1).serialize().hex()
    for wrong, says in (
        ("not a PSBT!", "neither base64 nor hex"),
        (good[:40], "damaged"),
        (opened["psbt"], "has no inputs"),
        (unsigned(ledger, opened), "input 0 is not fully signed"),
        (signed(ledger, opened, off_by_sat=-1), f"pays {SAT - 1} sat .* exactly {SAT} sat"),
        (signed(ledger, {"outputs": opened["outputs"][:1]}), "pays nothing"),
        (replace(tx, outputs=tx.outputs * 2).serialize().hex(), "in one output"),
        (forged, "bitcoind rejects"),
    ):
        with pytest.raises(Invalid, match=says):
            await fund(bench, opened, wrong)
    assert not ledger.rpc("getrawmempool")

    made = await fund(bench, opened, good)
    assert ledger.rpc("getrawmempool") == [made["funding_txid"]]
    assert await fund(bench, opened, base64.b64decode(good).hex()) == made
    with pytest.raises(Refused, match="funded already"):
        await ask(bench, "cancelpsbt", open_id=opened["open_id"])
    for peer in bench.peers:
        await bench._confirm(peer)
    assert (await ask(bench, "wallet"))["confirmed_sat"] == 50_000
    assert await ask(bench, "psbtopens") == []


@ON_CORE
async def test_nested_segwit_and_taproot_inputs_fund_a_channel_and_legacy_ones_do_not(bench, ledger):
    legacy, nested, taproot = (coin(ledger, each, 0.005) for each in ("legacy", "p2sh-segwit", "bech32m"))
    opened = await begin(bench)
    with pytest.raises(Invalid, match="input 1 is unsigned or not segwit"):
        await fund(bench, opened, signed(ledger, opened, inputs=[nested, legacy]))
    psbt = unsigned(ledger, opened, inputs=[nested, taproot])
    not_finalized = ledger.rpc("walletprocesspsbt", psbt, True, "DEFAULT", True, False)["psbt"]
    assert (await fund(bench, opened, not_finalized))["funding_txid"] in ledger.rpc("getrawmempool")


@ON_EMBEDDED
@pytest.mark.parametrize(
    ("ending", "says"),
    [("timeout", "no signed PSBT came in time"), ("cancel", "cancelled"), ("disconnect", "none was opened")],
)
async def test_an_open_that_ended_leaves_nothing_and_publishes_nothing(bench, ledger, ending, says):
    opened = await begin(bench, 2, timeout_s=300)
    bench.runtime.time_s += 299
    bench.backend.openings.on_tick()
    assert await ask(bench, "psbtopens") == [opened]
    if ending == "timeout":
        bench.runtime.time_s += 1
        bench.backend.openings.on_tick()
    elif ending == "cancel":
        await ask(bench, "cancelpsbt", open_id=opened["open_id"])
    else:
        bench.backend.switchboard.end_session(bench.peers[1].node_id, "gone")
    with pytest.raises(Refused, match=f"{says}.*never broadcast"):
        await fund(bench, opened, signed(ledger, opened))
    await bench.settle()
    assert not bench.backend.channels.by_id
    assert {peer.channel.phase for peer in bench.peers} == {ChannelLifecycle.FORGOTTEN}
    assert not ledger.rpc("getrawmempool")


@ON_EMBEDDED
async def test_nothing_is_published_before_every_peer_has_signed(rig, bench, ledger):
    opened = await begin(bench, 2)
    withhold_signature(bench.peers[1])
    psbt = signed(ledger, opened)
    funding = asyncio.ensure_future(bench.backend.commands.fundpsbt(open_id=opened["open_id"], psbt=psbt))
    await bench.until(lambda: bench.peers[0].told(fx.WatchFunding))
    await bench.settle()
    funding.cancel()
    await rig.restart()
    assert not bench.backend.channels.by_id
    assert not ledger.rpc("getrawmempool")
    with pytest.raises(DoesNotExist, match="never broadcast"):
        await fund(bench, opened, psbt)


@ON_EMBEDDED
async def test_a_stored_funding_is_published_after_a_crash(rig, bench, ledger):
    opened = await begin(bench)
    psbt = signed(ledger, opened)
    ledger.failing["sendrawtransaction"] = -1
    made = await fund(bench, opened, psbt)
    assert not ledger.rpc("getrawmempool")
    ledger.failing.clear()
    await rig.restart()
    await bench.until(lambda: ledger.rpc("getrawmempool") == [made["funding_txid"]])
    assert await fund(bench, opened, psbt) == made


@ON_EMBEDDED
async def test_a_transaction_that_was_broadcast_too_early_still_gets_its_channel(bench, ledger):
    opened = await begin(bench)
    psbt = signed(ledger, opened)
    name = ledger.rpc("sendrawtransaction", raw(ledger, psbt))
    assert (await fund(bench, opened, psbt))["funding_txid"] == name
    await bench._confirm(bench.peers[0])


@ON_EMBEDDED
async def test_the_anchor_reserve_and_a_limit_on_waiting_opens(rig):
    with pytest.raises(Refused, match="needs an anchor reserve of 10000 sat"):
        await begin(rig.bench)
    for _ in range(MAX_WAITING):
        rig.bench.backend.openings.external.begin(1, 600)
    rig.ledger.give(50_000)
    await rig.seen()
    with pytest.raises(Refused, match="finish or cancel one"):
        await begin(rig.bench)


@ON_EMBEDDED
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_a_transaction_that_also_pays_another_open_is_refused(bench, ledger, is_cancelled):
    one, other = await begin_apart(bench)
    if is_cancelled:
        await ask(bench, "cancelpsbt", open_id=other["open_id"])
    both = signed(ledger, {"outputs": one["outputs"] + other["outputs"]})
    with pytest.raises(Invalid, match=f"also pays the open {other['open_id']}"):
        await fund(bench, one, both)
    assert not ledger.rpc("getrawmempool")
    assert (await fund(bench, one, signed(ledger, one)))["funding_txid"] in ledger.rpc("getrawmempool")


@ON_EMBEDDED
async def test_a_transaction_for_two_opens_that_was_broadcast_too_early_gets_both_channels(bench, ledger):
    one, other = await begin_apart(bench)
    both = signed(ledger, {"outputs": one["outputs"] + other["outputs"]})
    ledger.rpc("sendrawtransaction", raw(ledger, both))
    assert len({(await fund(bench, each, both))["channel_id"] for each in (one, other)}) == 2
    for peer in bench.peers:
        await bench._confirm(peer)


@ON_EMBEDDED
async def test_the_transaction_of_an_earlier_open_does_not_pass_for_a_later_ones(bench, ledger):
    one, other = await begin_apart(bench)
    await fund(bench, one, psbt := signed(ledger, one))
    with pytest.raises(Invalid, match="pays nothing"):
        await fund(bench, other, psbt)


@ON_EMBEDDED
async def test_a_transaction_that_confirmed_too_early_is_found_in_its_block(rig, bench, ledger):
    opened = await begin(bench)
    psbt = signed(ledger, opened)
    ledger.rpc("sendrawtransaction", raw(ledger, psbt))
    height = rig.height + 1
    await rig.mine(3)
    await fund(bench, opened, psbt)
    await rig.blocks(1)
    assert bench.record(bench.peers[0]).channel.funding.height == height


@ON_CORE
@pytest.mark.parametrize("kind", ["bech32", "bech32m"])
async def test_a_signature_that_lets_others_change_the_txid_is_refused(bench, ledger, kind):
    opened = await begin(bench)
    psbt = unsigned(ledger, opened, inputs=[coin(ledger, kind, 0.01)])
    for sighash in ("ALL|ANYONECANPAY", "NONE", "SINGLE"):
        with pytest.raises(Invalid, match="input 0 is not signed with SIGHASH_ALL"):
            await fund(bench, opened, ledger.rpc("walletprocesspsbt", psbt, True, sighash)["hex"])
    assert await fund(bench, opened, ledger.rpc("walletprocesspsbt", psbt, True, "ALL")["psbt"])


@ON_EMBEDDED
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_the_node_does_not_pay_a_channel_that_no_peer_has_signed_for(bench, ledger, is_cancelled):
    opened = await begin(bench)
    tx = raw(ledger, signed(ledger, opened))
    if is_cancelled:
        await ask(bench, "cancelpsbt", open_id=opened["open_id"])
    with pytest.raises(Refused, match=f"pays the open {opened['open_id']}"):
        await ask(bench, "broadcast", tx=tx)
    with pytest.raises(Refused, match=f"pays the open {opened['open_id']}"):
        await ask(bench, "withdraw", address=opened["outputs"][0]["address"], amount_sat=20_000)
    assert not ledger.rpc("getrawmempool")
    if not is_cancelled:
        name = (await fund(bench, opened, tx))["funding_txid"]
        assert await ask(bench, "broadcast", tx=tx) == {"txid": name}


@ON_EMBEDDED
async def test_the_addresses_of_an_open_that_a_restart_ended_are_still_refused(rig, bench, ledger):
    ended, opened = await begin_apart(bench)
    good = raw(ledger, signed(ledger, opened))
    await fund(bench, opened, good)
    tx = raw(ledger, signed(ledger, ended))
    await rig.restart()
    with pytest.raises(Refused, match=f"pays the open {ended['open_id']}"):
        await ask(bench, "broadcast", tx=tx)
    assert ledger.rpc("getrawmempool") == [(await ask(bench, "broadcast", tx=good))["txid"]]


@pytest.mark.parametrize("form", ["json", "binary"])
async def test_the_commands_open_list_cancel_and_fund(rig, bench, ledger, tmp_path, form):
    async def typed_ask(name, **given):
        if "channels" in given:
            given["channels"] = [ChannelRequest(**each) for each in given["channels"]]
        return await rig.ask(name, **given)

    wanted, file = [bench.peers[0].node_id.hex(), "700k"], tmp_path / "signed"
    assert "DO NOT BROADCAST" in await lnnode(typed_ask, commands.open_channels.__wrapped__, wanted)
    (first,) = await rig.ask("psbtopens")
    assert first["outputs"][0]["address"] in await lnnode(rig.ask, commands.list_opens.__wrapped__)
    await lnnode(rig.ask, commands.cancel.__wrapped__, first["open_id"])
    opened = json.loads(await lnnode(typed_ask, commands.open_channels.__wrapped__, wanted, as_json=True))
    answer = ledger.rpc("walletprocesspsbt", unsigned(ledger, opened))
    file.write_bytes(json.dumps(answer).encode() if form == "json" else base64.b64decode(answer["psbt"]))
    printed = await lnnode(rig.ask, commands.fund.__wrapped__, opened["open_id"], file)
    (name,) = ledger.rpc("getrawmempool")
    assert name in printed
