"""The seed and a static channel backup bring the balance back, whenever the close confirmed and whenever we restart."""

import json
from contextlib import contextmanager

import pytest
from msgspec.structs import replace

from node.backend.api.commands import READS
from node.backend.recovery.static_backups import FILE
from node.backend.store.identity import backup_secret
from node.channel import effects as fx
from node.channel.static_backup import pack, unpack
from node.errors import Refused
from node.schema.api import CALLS

BALANCE_SAT = 400_000
CLAIM_FEE_SAT = 1_000
DELAY_BLOCKS = 150  # beyond to_self_delay

embedded_only = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)


def secret(rig):
    return backup_secret(bytes.fromhex((rig.bench.directory / "seed").read_text()))


def backup(rig):
    return unpack(secret(rig), (rig.bench.directory / FILE).read_bytes())


@contextmanager
def failing_blocks(rig):
    """No old block can be read, as in a rescan that takes hours."""
    exchange = rig.ledger.exchange
    rig.ledger.exchange = lambda wallet, body: (
        (500, b"{}") if b'"getblock"' in body else exchange(wallet, body)
    )
    yield
    rig.ledger.exchange = exchange


async def start(rig, channels=1):
    await rig.bench.start()
    await rig.bench.until(lambda: len(rig.bench.backend.channels.by_id) == channels)
    await rig.seen()


async def assert_recovered(rig):
    await rig.blocks(2)
    assert rig.ledger.balance() > BALANCE_SAT - CLAIM_FEE_SAT
    assert {each["state"] for each in await rig.ask("recover")} == {"done"}


@pytest.mark.parametrize("closer", ["we", "peer"])
async def test_a_close_that_confirmed_while_we_were_down_is_found(rig, closer):
    """The start in between writes a backup with today's height, before it has seen the close."""
    await rig.bench.open_from(rig.alice)
    if closer == "we":
        await rig.ask("forceclose", channel_id=rig.id_of(rig.alice))
    await rig.bench.drop()
    rig.ledger.mine_only(rig.commitment_of(rig.alice)) if closer == "peer" else rig.ledger.mine()
    closed_height = rig.height
    rig.ledger.mine(10)
    with failing_blocks(rig):
        await rig.bench.start()
        await rig.bench.until(lambda: backup(rig).height > closed_height)
        await rig.lose_disk()
    assert backup(rig).channels[0].closed_height == 0
    rig.ledger.mine(DELAY_BLOCKS if closer == "we" else 1)

    await start(rig)
    assert backup(rig).channels[0].closed_height == closed_height
    await assert_recovered(rig)


@pytest.mark.parametrize("interruption", ["restart", "disk loss"])
async def test_an_interrupted_rescan_begins_again(rig, interruption):
    await rig.bench.open_from(rig.alice)
    before = backup(rig).channels
    await rig.lose_disk()
    rig.ledger.mine_only(rig.commitment_of(rig.alice))
    rig.ledger.mine(10)
    with failing_blocks(rig):
        await rig.bench.start()
        await rig.bench.until(lambda: backup(rig).height == rig.height)
        await (rig.bench.drop() if interruption == "restart" else rig.lose_disk())
    assert backup(rig).channels == before

    await start(rig)
    await assert_recovered(rig)


@embedded_only
@pytest.mark.parametrize("is_confirmed", [True, False])
async def test_a_backup_of_an_earlier_release_is_enough_across_a_restart(rig, is_confirmed):
    """It has no transaction index, and its height may be above the close."""
    await rig.bench.open_from(rig.alice)
    (kept,) = backup(rig).channels
    await rig.lose_disk()
    old = replace(kept, first_height=0, tx_index=0, funding_height=kept.funding_height * is_confirmed)
    (rig.bench.directory / FILE).write_bytes(pack(secret(rig), rig.height + 5, [old]))
    await start(rig)
    await rig.restart()
    channel = rig.channel(rig.alice)
    assert (channel.is_pending_inbound, channel.funding.height) == (False, kept.funding_height)
    assert channel.short_channel_id in (
        None,
        kept.funding_height << 40 | kept.tx_index << 16 | kept.output_index,
    )
    assert [each.channel_id for each in backup(rig).channels] == [kept.channel_id]

    await rig.lose_disk()
    rig.ledger.mine_only(rig.commitment_of(rig.alice))
    rig.ledger.mine(10)
    await start(rig)
    await assert_recovered(rig)


@embedded_only
async def test_a_restart_after_the_claim_confirmed_finds_nothing_left(rig):
    await rig.bench.open_from(rig.alice)
    rig.ledger.mine_only(rig.commitment_of(rig.alice))
    await rig.blocks(2)
    await rig.lose_disk()
    rig.ledger.mine(10)
    await start(rig)
    await rig.restart()
    assert [(each["state"], each["left_sat"]) for each in await rig.ask("recover")] == [("done", 0)]


@embedded_only
async def test_a_new_channel_with_the_peer_of_a_recovered_one_forwards(rig):
    await rig.bench.open_from(rig.bob)
    await rig.lose_disk()
    await start(rig)
    await rig.restart()
    await rig.meet(rig.alice, rig.bob)
    await rig.bench.open_from(rig.alice)
    await rig.bench.open_from(rig.bob)
    await rig.forward(b"1" * 32)
    assert rig.bob.receives
    assert not rig.alice.told(fx.HtlcFailed)
    assert rig.bench.backend.announcer.lookup(0, rig.channel(rig.alice).channel_id) == ()


@embedded_only
async def test_every_view_of_a_recovered_channel_is_answered_and_invents_nothing(rig):
    await rig.bench.open_from(rig.alice)
    (before,) = await rig.ask("channels")
    await rig.lose_disk()
    await start(rig)
    await rig.meet(rig.alice)
    for name in sorted(
        READS - {"events", "graphchannel", "received"}
    ):  # the last two need one of two arguments
        if len(CALLS[name].defaults) == len(CALLS[name].signature.parameters):
            json.dumps(await rig.ask(name))
    (after,) = await rig.ask("channels")
    assert (after["short_channel_id"], after["alias"]) == (before["short_channel_id"], None)
    (close,) = (await rig.ask("closes"))["closes"]
    assert close["commitment"] is None, "we have none to broadcast"
    for name in ("close", "forceclose"):
        with pytest.raises(Refused):
            await rig.ask(name, channel_id=after["channel_id"])
    assert not rig.ledger.rpc("getrawmempool")
