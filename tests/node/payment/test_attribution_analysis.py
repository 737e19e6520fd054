import asyncio

import pytest
from world_line import elapse, on_a_line

from node.crypto.attribution import VerifiedAttribution, attribute
from node.crypto.failures import build_failure, wrap_failure
from node.pathfinding.observations import HoldTime
from node.payment import attribution_analysis, failure_analysis
from node.payment.route import PathHop

SOURCE = b"\0" * 33
ROUTE = tuple(PathHop(bytes([n]) * 33, n, 1_000, 40) for n in range(1, 5))
SECRETS = tuple(bytes([n]) * 32 for n in range(4))


@pytest.mark.parametrize(
    ("reported_ms", "held_s"),
    [
        ((5_000, 4_900, 900, 800), [0.1, 4.0, 0.1]),
        ((60_000, 60_000), [0.0]),  # whoever held it after the second node did not say so
        ((3_100, 0, 0, 100), [1.0, 1.0, 1.0]),
        ((100, 900, 0), [0.0, 0.45]),
        ((9_000,), []),
        ((), []),
    ],
)
def test_a_relay_answers_for_the_time_that_it_added(reported_ms, held_s):
    expected = tuple(HoldTime(hop.node_id, seconds) for hop, seconds in zip(ROUTE, held_s, strict=False))
    assert attribution_analysis.hold_times(ROUTE, VerifiedAttribution(reported_ms)) == expected


def judged(garbler=None, *, has_data=True):
    """The payee fails the HTLC; the garbler changes the packet after it has signed for it."""
    packet, data = wrap_failure(SECRETS[-1], build_failure(SECRETS[-1], b"\x20\2")), None
    for hop in reversed(range(len(ROUTE))):
        data, packet = (
            attribute(SECRETS[hop], 1_000 * (4 - hop), data, packet),
            wrap_failure(SECRETS[hop], packet),
        )
        packet = bytes(len(packet)) if hop == garbler else packet
    found = attribution_analysis.read(ROUTE, SECRETS, data if has_data else None, packet)
    return attribution_analysis.refine_analysis(
        failure_analysis.analyze_return_packet(ROUTE, SOURCE, SECRETS, packet), ROUTE, SOURCE, found
    )


@pytest.mark.parametrize("garbler", range(4))
def test_a_garbled_failure_costs_one_channel(garbler):  # bolt4.errors.attribution_blame
    channels = failure_analysis.channels_of(ROUTE, SOURCE)
    assert judged(garbler).channels == (channels[garbler],)
    assert judged(garbler, has_data=False).channels == channels[1:]


def test_a_readable_failure_is_judged_as_before_and_teaches_hold_times():
    plain, verdict = judged(has_data=False), judged()
    assert (verdict.reason, verdict.channels) == (plain.reason, plain.channels)
    assert verdict.observations == (*plain.observations, *(HoldTime(hop.node_id, 1.0) for hop in ROUTE[:-1]))


@pytest.mark.parametrize("ends", ["settle", "cancel"])
def test_the_payer_sees_how_long_the_payee_held_its_payment(ends):
    async def story(line):
        invoice = await line["carol"].invoice(amount_msat=5_000_000, hold=True)
        paying = asyncio.ensure_future(line["alice"].pay(bolt11=invoice["bolt11"]))
        await line.until(
            lambda: any(row.state.parts for row in line.nodes["carol"].backend.receiving.unsettled())
        )
        await elapse(7)
        key = "preimage" if ends == "settle" else "payment_hash"
        await getattr(line["carol"], ends)(**{key: invoice[key]})
        await paying
        [payment] = await line["alice"].paymentdetails(payment_hash=invoice["payment_hash"])
        [attempt] = payment["attempts"]
        bob_ms, carol_ms = attempt["hold_times_ms"]
        assert 7_000 <= carol_ms <= bob_ms < 8_000

    on_a_line(story)
