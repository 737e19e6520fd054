"""An error from bitcoind, or an answer from a chain that it is rebuilding, never counts as a no."""

from types import SimpleNamespace

import pytest
from backend_bench import Bench
from core_double import NO_WALLET, CoreDouble

from node.backend.chain.bitcoind.bitcoind_wallet import unless_wallet_is_gone
from node.backend.chain.bitcoind.chain_client import BitcoindRpcError, ChainUnavailable
from node.backend.chain.channel_lookup import ScidLookup
from node.backend.chain.commitment_fees import RECENT_FEERATES, CommitmentFeeUpdater
from node.backend.chain.watch.offline_reorgs import reorg_events
from node.backend.chain.watch.recent_blocks import MAX_TRAIL, NOWHERE
from node.channel import events as ev
from node.channel.parameters import ChannelAcceptanceLimits

MISC_ERROR = (-1, "I/O error")
UNKNOWN = (bytes(32), 0)


async def test_no_output_counts_as_spent_while_bitcoind_reindexes(chain):
    client = (core := CoreDouble(chain)).client()
    await client.state()
    core.says(blocks=5)
    await client.state()
    with pytest.raises(ChainUnavailable, match="fallen behind"):
        await client.unspent([UNKNOWN])
    with pytest.raises(ChainUnavailable, match="fallen behind"):
        await client.txout(*UNKNOWN)
    core.says()
    await client.state()
    assert await client.unspent([UNKNOWN]) == [False]


async def test_a_block_that_we_have_seen_and_bitcoind_lacks_refutes_no_channel(chain):
    lookup, height = ScidLookup(chain.client("")), chain.chain.height + 1
    assert await lookup.lookup_channel(height << 40, known_height=height - 1) is None
    with pytest.raises(ChainUnavailable):
        await lookup.lookup_channel(height << 40, known_height=height)


async def test_a_failed_estimate_keeps_the_last_one_for_some_blocks(chain):
    core, channels = CoreDouble(chain), SimpleNamespace(policy=ChannelAcceptanceLimits())
    core.changes["estimatesmartfee"] = lambda _: {"feerate": 0.0004}
    fees = CommitmentFeeUpdater(channels, core.client(), default_per_kw=2_500)
    await fees.fetch()
    core.errors["estimatesmartfee"] = MISC_ERROR
    await fees.fetch(RECENT_FEERATES)
    assert (fees.market.normal_per_kw, fees.is_fallback) == (10_000, False)
    await fees.fetch()
    assert (fees.market.normal_per_kw, fees.is_fallback) == (2_500, True)


async def test_a_recent_block_that_cannot_be_read_vouches_for_no_funding(chain, tmp_path):
    bench, core = await Bench(tmp_path, chain).start(), CoreDouble(chain)
    await bench.connect(peer := bench.peer("ann"), bench.frontend())
    await bench.open_from(peer)
    records = list(bench.backend.channels.by_id.values())
    await bench.drop()
    core.errors["getblock"] = MISC_ERROR
    events = [type(event) async for _, event in reorg_events(core.client(), records, NOWHERE)]
    assert events == [ev.FundingUnconfirmed]
    core.says(blocks=chain.chain.height + MAX_TRAIL)
    assert not [event async for event in reorg_events(core.client(), records, NOWHERE)]


def test_only_bitcoinds_word_makes_a_wallet_gone():
    with unless_wallet_is_gone():
        raise BitcoindRpcError(*NO_WALLET)
    with pytest.raises(BitcoindRpcError), unless_wallet_is_gone():
        raise BitcoindRpcError(*MISC_ERROR)
