"""The stored graph is available to pathfinding from the first payment after a restart."""

from backend_bench import Bench
from strangers import Strangers, offer

from lnsim.scenario.graph_generator import TIMESTAMP, generate, message_of, node_secret
from node.backend.store.tables import GOSSIP_IN_ORDER
from node.crypto.keys import public_key
from node.gossip.graph import ChannelAdded, ChannelRemoved
from node.link import frames
from node.payment.route import Route
from node.payment.send import FindRoutes

SEED = 5
NODES = 6


def way_to(backend, node_id) -> tuple[Route, ...] | str:
    return backend.pathfinding.find(
        FindRoutes(
            destination=node_id,
            amount_msat=1_000,
            max_fee_msat=10**9,
            max_parts=1,
            final_expiry_delta=18,
            route_hints=(),
            excluded_channels=(),
            excluded_nodes=(),
        )
    )


async def test_a_restarted_node_finds_routes_beyond_its_peers(chain, tmp_path):  # bolt7.relay.topology
    bench = await Bench(tmp_path / "node", chain, assume_channels_valid=True).start()
    peer = bench.peer("neighbour")
    peer.secret = node_secret(SEED, 0)
    peer.node_id = public_key(peer.secret)
    frontend = bench.frontend()
    await bench.connect(peer, frontend)
    await bench.open_from(peer)
    bench.runtime.time_s = float(TIMESTAMP)
    deltas = list(generate(SEED, channels=30, nodes=NODES))
    deltas.sort(key=lambda delta: not isinstance(delta, ChannelAdded))
    for number, delta in enumerate(deltas):
        frontend.raw(frames.offer(number, 1, message_of(delta)))
        await bench.settle()
    others = [public_key(node_secret(SEED, node)) for node in range(1, NODES)]
    reached = [node_id for node_id in others if not isinstance(way_to(bench.backend, node_id), str)]
    assert reached

    await bench.drop()
    await bench.start()
    await bench.connect(peer, bench.frontend())
    await bench.settle()
    assert [node_id for node_id in others if not isinstance(way_to(bench.backend, node_id), str)] == reached
    await bench.drop()


async def test_a_node_announcement_is_deleted_with_the_last_channel_of_its_node(chain, tmp_path):
    bench = await Bench(tmp_path / "node", chain, assume_channels_valid=True).start()
    backend = bench.backend
    for delta in generate(SEED, channels=8, nodes=NODES):
        backend.graph_service.change(delta)
    assert len(backend.graph.nodes) == NODES

    for short_channel_id in list(backend.graph.channels):
        backend.graph_service.change(ChannelRemoved(short_channel_id))
        await bench.settle()
        stored = {row.key for row in GOSSIP_IN_ORDER.read(backend.store) if len(row.key) == 33}
        assert stored == backend.graph.nodes.keys()
    await bench.drop()


async def test_the_close_of_a_stored_channel_is_noticed_after_a_restart(chain, tmp_path):
    bench, strangers = await Bench(tmp_path / "node", chain).start(), Strangers()
    await strangers.fund(chain)
    chain.mine(6)
    await bench.until(lambda: bench.backend.chain.height == chain.chain.height)
    await offer(bench, await strangers.announcement(chain, chain.chain.height - 5))
    await bench.settle()
    await bench.drop()
    await bench.start()
    assert (len(bench.backend.graph.channels), len(bench.backend.graph.spent)) == (1, 0)

    await chain.client("").send_raw_transaction(strangers.close(1_000_000))
    chain.mine(1)
    await bench.until(lambda: bench.backend.graph.spent)
    await bench.drop()
