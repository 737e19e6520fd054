"""The calls that bos, lntop and lncli need beyond payments and channels, against a real backend."""

import asyncio
from contextlib import aclosing

import pytest
import wallets
from contract_kit import ELSEWHERE

from lndapi.backend import BackendClient
from lndapi.errors import LndError
from lndapi.events import EventFanout
from lndapi.node import HandlerContext
from lndapi.protos import lightning_pb2 as ln
from lndapi.table import CALLS
from lnsim.chain import accept
from lnsim.chain.rpc import mempool
from node.backend.api.server import ApiServer
from node.bitcoin.addresses import address_of
from node.bitcoin.transaction import parse
from node.config.model import BitcoindConfig, LogConfig
from node.crypto.hashes import sha256
from node.runtime import logs
from node.runtime.http.server import HttpServer

ADDRESS = address_of(ELSEWHERE, "regtest")
NODE_KEY = {"key_family": 6}
SHIM = b"s" * 32

pytestmark = [wallets.ON_BUILTIN, pytest.mark.parametrize("ledger", ["embedded"], indirect=True)]


class Lnd:
    def __init__(self, bench, backend):
        self._bench, self._node = bench, HandlerContext(backend, EventFanout(backend))

    def _call(self, name):
        return next(call for call in CALLS if call.uri.endswith(f"/{name}" if "/" not in name else name))

    async def finish(self, awaitable):
        task = asyncio.ensure_future(awaitable)
        await self._bench.until(task.done)
        return task.result()

    async def __call__(self, name, **fields):
        call = self._call(name)
        return await self.finish(call.answer(self._node, call.request(**fields)))

    def stream(self, name, **fields):
        call = self._call(name)
        return aclosing(call.stream(self._node, call.request(**fields)))


@pytest.fixture
async def lnd(rig, tmp_path):
    # A change of settings is checked with the whole configuration, which needs bitcoind's credentials.
    rig.bench.changes["bitcoind"] = BitcoindConfig(user="rpc", password="secret", poll_interval_s=0.2)
    await rig.restart()
    await rig.meet(rig.bob)
    server = HttpServer(
        ApiServer(rig.bench.backend.commands, "").application, f"unix:{tmp_path / 'api'}", None
    )
    await server.start()
    rig.ledger.give(2_000_000)
    await rig.seen()
    async with BackendClient(server.address) as backend:
        yield Lnd(rig.bench, backend)
    await server.stop()


def psbt_open(rig, lnd, **shim):
    shim = {"psbt_shim": {"pending_chan_id": SHIM, **shim}}
    return lnd.stream(
        "OpenChannel", node_pubkey=rig.bob.node_id, local_funding_amount=500_000, funding_shim=shim
    )


async def test_a_psbt_open_is_verified_finalized_withheld_and_published(rig, lnd):
    async with psbt_open(rig, lnd, no_publish=True) as updates:
        ready = (await lnd.finish(anext(updates))).psbt_fund
        pending = asyncio.ensure_future(anext(updates))
        funded = await lnd("FundPsbt", psbt=ready.psbt, sat_per_vbyte=3)
        final = await lnd("FinalizePsbt", funded_psbt=funded.funded_psbt)
        finalize = {"pending_chan_id": SHIM, "final_raw_tx": final.raw_final_tx}
        with pytest.raises(LndError, match="send psbt_verify first"):
            await lnd("FundingStateStep", psbt_finalize=finalize)
        with pytest.raises(LndError, match="PSBT has no inputs"):
            await lnd("FundingStateStep", psbt_verify={"pending_chan_id": SHIM, "funded_psbt": ready.psbt})
        await lnd(
            "FundingStateStep", psbt_verify={"pending_chan_id": SHIM, "funded_psbt": funded.funded_psbt}
        )
        await lnd("FundingStateStep", psbt_finalize=finalize)
        update = await lnd.finish(pending)
    assert parse(final.raw_final_tx).outputs[update.chan_pending.output_index].sat == 500_000
    assert not rig.ledger.rpc("getrawmempool")
    await lnd("PublishTransaction", tx_hex=final.raw_final_tx)
    assert rig.ledger.rpc("getrawmempool") == [update.chan_pending.txid[::-1].hex()]
    point = ln.ChannelPoint(
        funding_txid_bytes=update.chan_pending.txid, output_index=update.chan_pending.output_index
    )
    with pytest.raises(LndError, match="use `close`"):
        await lnd("AbandonChannel", channel_point=point, i_know_what_i_am_doing=True)


@pytest.mark.parametrize("is_cancelled", [True, False])
async def test_the_stream_of_a_psbt_open_ends_with_it(rig, lnd, is_cancelled):
    async with psbt_open(rig, lnd) as updates:
        await lnd.finish(anext(updates))
        ending = asyncio.ensure_future(anext(updates))
        if is_cancelled:
            await lnd("FundingStateStep", shim_cancel={"pending_chan_id": SHIM})
        else:
            await rig.leave(rig.bob)
        with pytest.raises(LndError, match=r"cancel|never broadcast"):
            await lnd.finish(ending)
    with pytest.raises(LndError, match="no funding intent"):
        await lnd("FundingStateStep", shim_cancel={"pending_chan_id": SHIM})


async def test_the_signer_signs_messages_and_nothing_that_could_pass_for_more(rig, lnd):
    signature = (await lnd("Signer/SignMessage", msg=b"tea", key_loc=NODE_KEY)).signature
    for message in (b"tea", b"coffee"):
        seen = await lnd(
            "Signer/VerifyMessage", msg=message, signature=signature, pubkey=rig.bench.backend.node_id
        )
        assert seen.valid is (message == b"tea")
    for fields, says in (
        ({"msg": sha256(b"a channel_update")}, "32 bytes"),
        ({"msg": b"lnbcrt1" + bytes(80)}, "BOLT 11"),
        ({"double_hash": True}, "double_hash"),
        ({"schnorr_sig": True}, "BOLT 12"),
        ({"key_loc": {"key_family": 0}}, "only the node key"),
    ):
        with pytest.raises(LndError, match=says):
            await lnd("Signer/SignMessage", **{"msg": b"tea", "key_loc": NODE_KEY} | fields)


async def test_only_a_cancelled_or_expired_invoice_is_deleted(rig, lnd):
    cancelled, expiring = [(await lnd("AddInvoice", value=5, expiry=60)).r_hash for _ in range(2)]
    with pytest.raises(LndError, match="invoice not canceled"):
        await lnd("DeleteCanceledInvoice", invoice_hash=cancelled.hex())
    await lnd("CancelInvoice", payment_hash=cancelled)
    await lnd("DeleteCanceledInvoice", invoice_hash=cancelled.hex())
    assert [invoice.r_hash for invoice in (await lnd("ListInvoices")).invoices] == [expiring]
    rig.bench.runtime.time_s += 61
    await lnd("DeleteCanceledInvoice", invoice_hash=expiring.hex())
    assert not (await lnd("ListInvoices")).invoices


async def test_a_confirmation_is_reported_at_its_depth_and_taken_back_by_a_reorg(rig, lnd):
    hint = rig.height
    sent = await lnd("SendOutputs", sat_per_kw=1_000, outputs=[{"value": 30_000, "pk_script": ELSEWHERE}])
    await rig.blocks(2)
    async with lnd.stream(
        "RegisterConfirmationsNtfn", script=ELSEWHERE, num_confs=2, height_hint=hint
    ) as events:
        confirmed = (await lnd.finish(anext(events))).conf
        assert (confirmed.raw_tx, confirmed.block_height) == (sent.raw_tx, hint + 1)
        assert (await lnd("GetBlockHash", block_height=hint + 1)).block_hash == confirmed.block_hash
        rig.ledger.rpc("invalidateblock", confirmed.block_hash[::-1].hex())
        await rig.blocks(3, empty=True)
        assert (await lnd.finish(anext(events))).WhichOneof("event") == "reorg"


async def test_the_announcement_is_changed_in_the_stored_settings(rig, lnd):
    updates = [{"address": "192.0.2.7"}, {"address": "2001:db8::1"}]
    await lnd("UpdateNodeAnnouncement", alias="tea", color="#0A0b0c", address_updates=updates)
    await lnd("UpdateNodeAnnouncement", address_updates=[{"action": "REMOVE", "address": "192.0.2.7:9735"}])
    info = await rig.ask("getinfo")
    assert (info["alias"], info["color"], info["addresses"]) == ("tea", "#0a0b0c", ["[2001:db8::1]:9735"])
    with pytest.raises(LndError, match="unable to detect any new values"):
        await lnd("UpdateNodeAnnouncement", alias="tea")


async def test_the_log_level_changes_for_a_logger_in_use(lnd):
    with logs.for_a_while(LogConfig(level="error")):
        logger = logs.get("test").bind()
        assert (await lnd("DebugLevel", level_spec="warn")).sub_systems == "BACKEND=WRN, LNDAPI=WRN"
        assert logger.get_effective_level() == 30
        with pytest.raises(LndError, match=r"subsystem \[PEER\] is invalid"):
            await lnd("DebugLevel", level_spec="PEER=debug")


async def test_the_relay_feerate_is_not_below_lnds_floor(rig, lnd, monkeypatch):
    for module in (accept, mempool):
        monkeypatch.setattr(module, "MIN_RELAY_SAT_PER_KVB", 100)  # bitcoind's default since 29.1
    await rig.blocks()
    assert (await rig.ask("feerate", blocks=6))["least_per_kw"] == 28
    assert (await lnd("walletrpc.WalletKit/EstimateFee", conf_target=6)).min_relay_fee_sat_per_kw == 253


@pytest.mark.parametrize("refused", [{"time_lock_delta": 40}, {"time_lock_delta": 3_000}])
async def test_a_policy_that_only_lnd_would_take_fails_the_call(rig, lnd, refused):
    await rig.meet(rig.alice)
    await rig.bench.open_from(rig.alice)
    before = await lnd("FeeReport")
    with pytest.raises(LndError, match="cltv_delta"):
        await lnd("UpdateChannelPolicy", fee_rate_ppm=900, **{"global": True}, **refused)
    assert await lnd("FeeReport") == before


async def test_outputs_may_hold_data_or_repeat_a_script(rig, lnd):
    with pytest.raises(LndError, match="scriptpubkey"):
        await lnd("SendOutputs", sat_per_kw=1_000, outputs=[{"value": 9_000, "pk_script": b"\x52\x53"}])
    assert not (await lnd("ListLeases")).locked_utxos
    wanted = [(0, b"\x6a\x02hi"), (20_000, ELSEWHERE), (30_000, ELSEWHERE)]
    outputs = [{"value": sat, "pk_script": script} for sat, script in wanted]
    sent = parse((await lnd("SendOutputs", sat_per_kw=1_000, outputs=outputs)).raw_tx)
    assert set(wanted) < {(each.sat, each.script) for each in sent.outputs}
    assert len(rig.ledger.rpc("getrawmempool")) == 1


async def test_mission_control_lists_failures_first(rig, lnd):
    alice, bob = rig.alice.node_id, rig.bob.node_id
    pairs = [
        {"node_from": alice, "node_to": bob, "history": {"success_time": 9, "success_amt_sat": 1}},
        {"node_from": bob, "node_to": alice, "history": {"fail_time": 5, "fail_amt_sat": 2}},
    ]
    await lnd("XImportMissionControl", pairs=pairs)
    assert [pair.node_from for pair in (await lnd("QueryMissionControl")).pairs] == [bob, alice]
