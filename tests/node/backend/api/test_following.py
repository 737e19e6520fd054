"""Where does this payment hang? One call tells."""

import pytest
from backend_bench import Bench
from forwards import AMOUNT_MSAT, FEE_MSAT, PREIMAGE, forward

from node.channel import events as ev
from node.crypto.hashes import sha256

HASH = sha256(PREIMAGE).hex()


@pytest.fixture
async def bench(chain, tmp_path):
    made = await Bench(tmp_path / "node", chain).start()
    for name in ("alice", "bob"):
        await made.connect(made.peer(name), made.frontend(f"with {name}"))
    await made.open_from(made.peers[0])
    await made.open_to(made.peers[1])
    yield made
    await made.drop()


async def asked(bench, **arguments) -> dict[str, dict]:
    found = (await bench.backend.commands.htlcs(**arguments))["htlcs"]
    return {view["direction"]: view for view in found}


async def test_a_payment_is_followed_through_both_channels(bench) -> None:
    _, bob = bench.peers
    assert await asked(bench) == {}
    forward(bench, PREIMAGE)
    await bench.settle()

    found = await asked(bench, payment_hash=HASH)
    received, offered = found["received"], found["offered"]
    assert received["waits_for"] == "the next node's answer"
    assert offered["waits_for"] == "the peer's answer"
    assert (received["amount_msat"], offered["amount_msat"]) == (AMOUNT_MSAT + FEE_MSAT, AMOUNT_MSAT)
    assert received["belongs_to"] == f"{offered['channel_id']}:{offered['id']}"
    assert offered["belongs_to"] == f"{received['channel_id']}:{received['id']}"
    assert await asked(bench, payment_hash="00" * 32) == {}

    bench.frontends[1].lose()
    assert (await asked(bench))["offered"]["waits_for"] == "the peer's return"
    await bench.connect(bob, bench.frontends[0])
    bob.do(bob.half, ev.Fulfill(bob.receives[-1][0], PREIMAGE))
    await bench.settle()
    assert await asked(bench) == {}
