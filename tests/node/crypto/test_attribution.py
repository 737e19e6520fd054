import json
from pathlib import Path

import pytest

from node.crypto.attribution import MAX_HOPS, VerifiedAttribution, attribute, verify
from node.crypto.failures import wrap_failure

h = bytes.fromhex
VECTOR = json.loads((Path(__file__).parents[2] / "vectors" / "bolt4_attribution.json").read_bytes())
SECRETS = [h(hop["shared_secret"]) for hop in VECTOR["hops"]]
HOLDS_MS = (500, 400, 300, 200, 100)
PACKET = h(VECTOR["raw_error_packet"])


def test_a_failure_matches_the_vector():  # bolt4.errors.attribution
    packet, data = PACKET, None
    for hop, secret, hold_ms in reversed(list(zip(VECTOR["hops"], SECRETS, HOLDS_MS, strict=True))):
        data, packet = attribute(secret, hold_ms, data, packet), wrap_failure(secret, packet)
        assert (packet, data) == (h(hop["error_packet"]), h(hop["failure_attribution"]))
    assert verify(SECRETS, data, packet) == VerifiedAttribution(HOLDS_MS)


def test_a_success_matches_the_vector():
    data = None
    for hop, secret, hold_ms in reversed(list(zip(VECTOR["hops"], SECRETS, HOLDS_MS, strict=True))):
        data = attribute(secret, hold_ms, data)
        assert data == h(hop["success_attribution"])
    assert verify(SECRETS, data) == VerifiedAttribution(HOLDS_MS)


def test_a_success_with_a_payload_matches_the_vector():  # bolt4.success.payload
    expected = VECTOR["success_with_payload"]
    payload, data = h(expected["payload_of_last_hop"]), attribute(SECRETS[-1], HOLDS_MS[-1], None)
    for secret, hold_ms in reversed(list(zip(SECRETS[:-1], HOLDS_MS[:-1], strict=True))):
        data, payload = attribute(secret, hold_ms, data, payload), wrap_failure(secret, payload)
    assert data == h(expected["attribution_of_first_hop"])
    assert verify(SECRETS, data, payload, is_fulfill=True) == VerifiedAttribution(HOLDS_MS)


def returned(secrets, packet=PACKET, data=None):
    for secret in reversed(secrets):
        data, packet = attribute(secret, 199, data, packet), wrap_failure(secret, packet)
    return packet, data


@pytest.mark.parametrize("hop", [1, 2, 4])
@pytest.mark.parametrize("changed", ["packet", "hold time", "nothing sent"])
def test_the_chain_breaks_where_something_was_changed(hop, changed):
    packet, data = returned(SECRETS[hop:])
    if changed == "packet":
        packet = bytes(len(packet))
    else:
        data = bytes(4) + data[4:] if changed == "hold time" else None
    packet, data = returned(SECRETS[:hop], packet, data)
    assert verify(SECRETS, data, packet) == VerifiedAttribution((100,) * hop, hop)


def test_a_longer_route_is_read_up_to_the_limit():
    secrets = [bytes([n]) * 32 for n in range(MAX_HOPS + 3)]
    packet, data = returned(secrets)
    assert verify(secrets, data, packet) == VerifiedAttribution((100,) * MAX_HOPS)


@pytest.mark.parametrize(("hold_ms", "reported_ms"), [(-5_000, 0), (99, 0), (1 << 60, 429_496_729_500)])
def test_any_clock_gives_a_hold_time(hold_ms, reported_ms):
    assert verify(SECRETS[:1], attribute(SECRETS[0], hold_ms, None)) == VerifiedAttribution((reported_ms,))
