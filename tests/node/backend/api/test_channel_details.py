"""What a reader of `channeldetails` gets, and what a channel's own close address is used for."""

import asyncio

import pytest
from contract_kit import ELSEWHERE

from node.backend.chain.wallet import health as wallet_health
from node.backend.store.store import StoreUnavailable
from node.backend.store.tables import META
from node.bitcoin.addresses import address_of
from node.channel.model import ChannelLifecycle
from node.schema.opening import ChannelOptions

pytestmark = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)


async def test_our_signed_commitment_is_shown_only_once_the_force_close_is_stored(rig, monkeypatch):
    """After a crash the channel would go on and revoke it, and any reader could have us penalized."""
    await rig.bench.open_from(rig.alice)
    commands, refused = rig.bench.backend.commands, []

    def away(statements):
        refused.append(statements)
        raise StoreUnavailable("the database does not answer")

    with monkeypatch.context() as patch:
        patch.setattr(rig.bench.backend.store, "commit", away)
        assert (await commands.channeldetails())[0]["close"] is None
        closing = asyncio.ensure_future(commands.forceclose(channel_id=rig.id_of(rig.alice)))
        await rig.bench.until(lambda: rig.channel(rig.alice).phase is ChannelLifecycle.FORCE_CLOSED)
        reading, tries = asyncio.ensure_future(commands.channeldetails()), len(refused)
        await rig.bench.until(lambda: len(refused) > tries + 1)
        assert not reading.done()
    await rig.bench.until(lambda: closing.done() and reading.done())
    assert reading.result()[0]["close"]["tx"]


async def test_a_close_address_never_stands_in_for_the_wallet(rig):
    """It may be somebody else's, and the sweeps of all channels would pay it."""
    rig.ledger.give(2_000_000)
    options = ChannelOptions(close_address=address_of(ELSEWHERE, "regtest"))
    await rig.ask("open", node_id=rig.bob.node_id.hex(), funding_sat=600_000, options=options)
    rig.bench.backend.journal.write(META.delete, wallet_health.KEY)
    await rig.bench.settle()
    rig.ledger.failing = dict.fromkeys(("getwalletinfo", "getnewaddress"), -1)
    await rig.restart()
    assert rig.bench.backend.chain.wallet.script != ELSEWHERE
