"""A frontend reports each peer's traffic, a bounded number of sessions at a time."""

from noise_client import Site

from node.frontend import frontend as module
from node.wire import bolt1
from node.wire.codec import encode

FRAMING_BYTES = 34  # BOLT 8: the length and two MACs


async def test_every_session_has_its_turn_and_its_own_byte_counts(site: Site, monkeypatch):
    monkeypatch.setattr(module, "TRAFFIC_PER_BEAT", 1)
    frontend = await site.open()
    (client, first), (_, second) = await site.peer("first"), await site.peer("second")

    def reported():
        beats = [frontend.status().traffic for _ in range(3)]
        return {traffic.session: traffic for (traffic,) in beats}

    await client.pinged()
    before = reported()
    await client.pinged()
    after = reported()
    assert after[second.session] == before[second.session]
    old, new = before[first.session], after[first.session]
    assert new.bytes_in - old.bytes_in == len(encode(bolt1.Ping(1, b""))) + FRAMING_BYTES
    assert new.bytes_out - old.bytes_out == len(encode(bolt1.Pong(b"\0"))) + FRAMING_BYTES
