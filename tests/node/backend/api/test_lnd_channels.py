"""LND's calls about channels, closes and the wallet, against a real backend."""

import asyncio

import pytest
from contract_kit import ELSEWHERE
from msgspec.structs import replace

from lndapi.backend import BackendClient
from lndapi.calls import SERVED
from lndapi.errors import LndError
from lndapi.events import EventFanout
from lndapi.handlers.channel_stages import point_of
from lndapi.handlers.spending import outpoint
from lndapi.node import HandlerContext
from lndapi.protos import lightning_pb2 as ln
from lndapi.table import CALLS
from node.backend.api.server import ApiServer
from node.bitcoin.addresses import address_of
from node.errors import Refused
from node.runtime.http.server import HttpServer

ADDRESS = address_of(ELSEWHERE, "regtest")
EMBEDDED = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)


@pytest.fixture
async def lnd(rig, tmp_path):
    """Makes a call by its name. A stream gives its first message."""
    server = HttpServer(
        ApiServer(rig.bench.backend.commands, "").application, f"unix:{tmp_path / 'api'}", None
    )
    await server.start()
    async with BackendClient(server.address) as backend:

        async def ask(name, **fields):
            call = SERVED.get(f"lnrpc.Lightning.{name}") or next(each for each in CALLS if each.name == name)
            node, request = HandlerContext(backend, EventFanout(backend)), call.request(**fields)
            stream = call.stream(node, request) if call.streams else None
            task = asyncio.ensure_future(anext(stream) if stream else call.answer(node, request))
            await rig.bench.until(task.done)
            if stream:
                await stream.aclose()
            await rig.bench.settle()
            return task.result()

        yield ask
    await server.stop()


async def opened(rig, lnd, **fields):
    rig.ledger.give(2_000_000)
    await lnd("OpenChannelSync", node_pubkey=rig.bob.node_id, **fields)
    await rig.bench._confirm(rig.bob)
    (channel,) = (await lnd("ListChannels", peer=rig.bob.node_id)).channels
    return channel


@EMBEDDED
async def test_a_zero_conf_channel_is_open_at_once(rig, lnd):
    rig.ledger.give(2_000_000)
    terms = rig.bob.terms
    rig.bob.terms = lambda node_id: replace(terms(node_id), allows_zero_conf=True)
    await lnd("OpenChannelSync", node_pubkey=rig.bob.node_id, local_funding_amount=500_000, zero_conf=True)
    (channel,) = (await lnd("ListChannels")).channels
    assert (channel.active, channel.zero_conf, channel.zero_conf_confirmed_scid) == (True, True, 0)
    assert not (await lnd("PendingChannels")).pending_open_channels


@EMBEDDED
async def test_a_private_channel_opens_as_asked_and_has_an_edge(rig, lnd):
    limits = {
        "remote_csv_delay": 200,
        "remote_max_htlcs": 20,
        "min_htlc_msat": 2_000,
        "remote_chan_reserve_sat": 7_000,
    }
    fees = {"use_fee_rate": True, "fee_rate": 2_500, "use_base_fee": True}
    channel = await opened(
        rig,
        lnd,
        local_funding_amount=600_000,
        private=True,
        close_address=ADDRESS,
        memo="tea",
        **limits,
        **fees,
    )
    heard, shown = rig.bob.channel.remote, channel.remote_constraints
    assert (
        heard.to_self_delay,
        heard.max_accepted_htlcs,
        heard.htlc_minimum_msat,
        heard.channel_reserve_sat,
    ) == (200, 20, 2_000, 7_000)
    assert (shown.csv_delay, shown.max_accepted_htlcs, shown.min_htlc_msat, shown.chan_reserve_sat) == (
        200,
        20,
        2_000,
        7_000,
    )
    assert (heard.upfront_shutdown_script, channel.close_address, channel.memo) == (ELSEWHERE, ADDRESS, "tea")
    assert channel.local_balance + channel.commit_fee + 330 == 600_000
    edge = await lnd("GetChanInfo", chan_id=channel.chan_id)
    assert edge.chan_point == channel.channel_point
    assert edge.node1_policy.fee_rate_milli_msat + edge.node2_policy.fee_rate_milli_msat == 2_500
    assert not (await lnd("DescribeGraph")).edges
    assert list((await lnd("DescribeGraph", include_unannounced=True)).edges) == [edge]
    await rig.restart()
    (policy,) = (await rig.ask("fees"))["channels"]
    assert (policy["base_msat"], policy["ppm"]) == (0, 2_500)


async def test_the_largest_channel_leaves_the_anchor_reserve(rig, lnd):
    await opened(rig, lnd, fund_max=True, sat_per_vbyte=3)
    assert (await lnd("WalletBalance")).total_balance == 10_000


@EMBEDDED
async def test_a_closed_channel_stays_among_the_closed_ones(rig, lnd):
    channel = await opened(rig, lnd, local_funding_amount=600_000)
    first = await lnd("CloseChannel", channel_point=point_of(channel.channel_point), sat_per_vbyte=5)
    (waiting,) = (await lnd("PendingChannels")).waiting_close_channels
    assert waiting.closing_txid == first.close_pending.txid[::-1].hex()
    await rig.blocks(7)
    assert not await rig.ask("channels")
    (closed,) = (await lnd("ClosedChannels", cooperative=True)).channels
    assert (closed.channel_point, closed.close_initiator) == (channel.channel_point, ln.INITIATOR_LOCAL)
    assert 598_000 < closed.settled_balance < 600_000
    assert not (await lnd("ClosedChannels", breach=True)).channels


@EMBEDDED
async def test_a_peers_force_close_leaves_limbo_once_it_is_swept(rig, lnd):
    channel = await opened(rig, lnd, local_funding_amount=600_000, push_sat=100_000)
    rig.ledger.mine_only(rig.commitment_of(rig.bob))
    await rig.blocks(2, empty=True)
    (pending,) = (await lnd("PendingChannels")).pending_force_closing_channels
    (sweep,) = (await lnd("PendingSweeps")).pending_sweeps
    assert pending.limbo_balance == sweep.amount_sat == channel.local_balance
    (swept,) = (each for each in await rig.ask("coins") if not each["confirmations"])
    with pytest.raises(LndError, match="output of a sweep"):
        await lnd("BumpFee", outpoint=outpoint(f"{swept['txid']}:0"), sat_per_vbyte=20)
    await lnd("BumpFee", outpoint=sweep.outpoint, sat_per_vbyte=20)
    await rig.seen()
    assert (await lnd("PendingSweeps")).pending_sweeps[0].sat_per_vbyte == 20
    await rig.blocks(1)
    assert (await lnd("PendingChannels")).total_limbo_balance == 0
    (closed,) = (await lnd("ClosedChannels")).channels
    (resolution,) = closed.resolutions
    assert (closed.close_type, resolution.outcome) == (ln.ChannelCloseSummary.REMOTE_FORCE_CLOSE, ln.CLAIMED)
    assert list((await lnd("ListSweeps")).transaction_ids.transaction_ids) == [resolution.sweep_txid]


async def test_sending_keeps_to_min_confs_and_leases_and_cpfp_is_replaced(rig, lnd):
    rig.ledger.give(300_000, 500_000)
    send = {"addr": ADDRESS, "amount": 100_000, "sat_per_vbyte": 1}
    with pytest.raises(LndError, match="insufficient funds"):
        await lnd("SendCoins", min_confs=2, **send)
    small, large = sorted((await lnd("ListUnspent", max_confs=9)).utxos, key=lambda each: each.amount_sat)
    await lnd("LeaseOutput", id=b"\1" * 32, outpoint=small.outpoint)
    sent = await lnd("GetTransaction", txid=(await lnd("SendCoins", label="rent", **send)).txid)
    assert [outpoint(each.outpoint) for each in sent.previous_outpoints] == [large.outpoint]
    assert (sent.label, sent.amount + sent.total_fees) == ("rent", -100_000)
    assert not await rig.bench.backend.client.locked(), "a fee bump for a force close may use a leased UTXO"
    (change,) = (await lnd("ListUnspent")).utxos
    for rate in (10, 30):
        await lnd("BumpFee", outpoint=change.outpoint, sat_per_vbyte=rate)
        entries = rig.ledger.rpc("getrawmempool", True).values()
        assert len(entries) == 2
        assert (
            rate - 0.2 < sum(rig.ledger.mempool_fees()) / sum(each["vsize"] for each in entries) < rate + 0.2
        )
    with pytest.raises(LndError, match="the limit is 1000"):
        await lnd("BumpFee", outpoint=change.outpoint, sat_per_vbyte=50, budget=1_000)
    assert len((await lnd("GetTransactions", start_height=-1)).transactions) == 2


@EMBEDDED
async def test_no_broadcast_or_bump_takes_a_channel_or_the_anchor_reserve(rig, lnd):
    await rig.bench.open_from(rig.alice)
    await opened(rig, lnd, fund_max=True)
    with pytest.raises(LndError, match="spends the channel"):
        await lnd("PublishTransaction", tx_hex=rig.commitment_of(rig.bob))
    wallet = rig.bench.backend.client
    spending = await wallet.fund(ELSEWHERE, 5_000, 500)
    with pytest.raises(LndError, match="anchor reserve"):
        await lnd("PublishTransaction", tx_hex=spending.tx)
    await wallet.unlock(spending.tx)
    await rig.ask("forceclose", channel_id=rig.id_of(rig.bob))
    with pytest.raises(Refused, match="anchor reserve of other channels"):
        await rig.ask("bump", channel_id=rig.id_of(rig.bob), feerate_per_kw=20_000)


@EMBEDDED
async def test_a_restore_leaves_known_channels_alone_and_recovers_lost_ones(rig, lnd):
    channel = await opened(rig, lnd, local_funding_amount=600_000)
    single = await lnd("ExportChannelBackup", chan_point=point_of(channel.channel_point))
    singles = ln.ChannelBackups(chan_backups=[single])
    assert list((await lnd("VerifyChanBackup", single_chan_backups=singles)).chan_points) == [
        channel.channel_point
    ]
    assert (await lnd("RestoreChannelBackups", chan_backups=singles)).num_restored == 0
    assert (await lnd("ListChannels")).channels[0].active
    await rig.lose_disk()
    (rig.bench.directory / "channels.backup").unlink()
    await rig.bench.start()
    (restored,) = (await rig.ask("restorebackup", backups=[single.chan_backup.hex()]))["restored"]
    (view,) = await rig.ask("channeldetails")
    assert (restored["funding_outpoint"], view["close"]["kind"]) == (channel.channel_point, "awaited")
