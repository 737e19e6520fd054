"""A payee with several private channels can be paid nine tenths of their room, in eight parts."""

import pytest
from small_graph import NOW_S

from node.pathfinding.liquidity import LiquidityScorer
from node.pathfinding.routes import fee_msat
from node.payment.invoice_fields import Bolt11RouteHintHop
from node.payment.send import MAX_SENT_PARTS

MAX_PARTS = 8
KSAT = 1_000_000


@pytest.mark.parametrize("rooms_ksat", [(197,) * 7, (500, 100, 100, 100, 100), (300, 300, 100, 100, 80)])
def test_parts_that_arrive_leave_places_for_the_rest(net, rooms_ksat):
    peers = [f"relay{number}" for number in range(len(rooms_ksat))]
    hints = [
        (Bolt11RouteHintHop(net.pen.node(peer), 100 + n, 1_000, 100, 80),) for n, peer in enumerate(peers)
    ]
    amount_msat, used_msat = int(sum(rooms_ksat) * KSAT / 1.1), [0] * len(peers)
    arrived, limits_msat, sent, scorer = [], {}, 0, LiquidityScorer()
    while missing_msat := amount_msat - sum(used_msat):
        request = net.request(
            "payee",
            missing_msat,
            *peers,
            max_fee_msat=amount_msat // 100 - sum(map(fee_msat, arrived)),
            max_parts=MAX_PARTS - len(arrived),
            route_hints=hints,
            limits_msat=dict(limits_msat),
            pending=tuple(arrived),
        )
        routes = net.find(request, scorer)
        assert routes, f"{missing_msat} msat are missing after {len(arrived)} parts"
        for relay, last in routes:
            sent, number = sent + 1, last.short_channel_id - 100
            total_msat = used_msat[number] + last.amount_msat
            if total_msat <= rooms_ksat[number] * KSAT:
                used_msat[number] = total_msat
                arrived.append((relay, last))
            else:
                channel = last.short_channel_id, int(relay.node_id > last.node_id)
                limits_msat[channel] = total_msat - 1
                scorer.observe(*channel, total_msat, NOW_S, succeeded=False)
    assert sent <= MAX_SENT_PARTS
