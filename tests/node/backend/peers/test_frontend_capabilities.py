"""Quiescence, splicing and dual funding are offered only through frontends that route their messages."""

import pytest
from dual_pair import DualPair
from interactive_pair import ALICE
from msgspec.structs import replace

from node.config.features import FeaturesConfig
from node.errors import Refused
from node.frontend.strangers import StrangerRateLimiter
from node.link import messages as lm
from node.wire import bolt2, codec
from node.wire.features import Feature, Features

ALL = FeaturesConfig(splicing=True, dual_funding=True)
NEW = (Feature.OPTION_QUIESCE, Feature.OPTION_SPLICE, Feature.OPTION_DUAL_FUND)


def frontend(bench, name, *capabilities):
    made = bench.frontend(name, hello=False)
    made.tell(lm.Hello(1, 2, name, "test", capabilities=capabilities))
    return made


async def test_an_older_frontend_offers_none_of_the_bits(chain, start_bench):
    bench = await start_bench(chain, features=ALL)
    for made, is_offered in (
        (frontend(bench, "old"), False),
        (frontend(bench, "new", lm.INTERACTIVE_TX), True),
    ):
        offered = Features.from_bytes(made.last(lm.Welcome).features)
        assert [offered.supports(each) for each in NEW] == [is_offered] * 3
        peer = bench.peer(made.name)
        await bench.connect(peer, made)
        session = bench.backend.switchboard.session_of(peer.node_id)
        session.features = Features.of(optional=NEW)
        assert session.negotiated(Features.from_bytes(bench.backend.features)).dual_fund is is_offered


async def test_a_peer_with_a_pending_open_is_not_served_through_an_older_frontend(chain, start_bench):
    bench, pair = await start_bench(chain, features=ALL), DualPair()
    peer, old = bench.peer("alice"), frontend(bench, "old", "ipv4")
    pair.run()
    bench.backend.channels.add(replace(pair.b.ch, remote_node_id=peer.node_id), pair.b.keys, 1, ())

    await bench.connect(peer, old)
    await bench.settle()

    assert b"too old" in peer.goodbyes[0].data
    with pytest.raises(Refused, match="no frontend supports it"):
        await bench.backend.switchboard.connect(peer.node_id, "127.0.0.1:9735", None)
    await bench.connect(peer, frontend(bench, "new", lm.INTERACTIVE_TX))
    assert bench.backend.switchboard.session_of(peer.node_id).link.frontend_id == "new"


async def test_held_sessions_end_when_their_features_have_changed(chain, start_bench):
    bench = await start_bench(chain)
    peer = bench.peer("alice")
    await bench.connect(peer, frontend(bench, "f1", lm.INTERACTIVE_TX))
    await bench.open_from(peer)
    await bench.drop()
    bench.changes["features"] = ALL

    checkpoints = (await bench.start()).backend.checkpoints

    assert checkpoints.has_other_features(peer.node_id, (lm.INTERACTIVE_TX,))
    assert not checkpoints.has_other_features(peer.node_id, ())


@pytest.mark.parametrize(
    ("prevtx", "fits"), [(ALICE.utxo(1).prevtx, 250), (bytes(65_000), 7)], ids=["small", "large"]
)
def test_a_peer_without_channels_can_add_inputs_within_a_limit(prevtx, fits):
    limiter = StrangerRateLimiter(0, lambda _: False)
    allowance, raw = limiter.allowance(0), codec.encode(bolt2.TxAddInput(bytes(32), 0, prevtx, 0, 0))
    admitted = [limiter.spend(allowance, "203.0.113.1:9735", raw, 0) for _ in range(3 * fits)]
    assert all(admitted[:fits])
    assert not admitted[-1]
