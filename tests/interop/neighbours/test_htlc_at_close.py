"""Our shutdown crosses the peer's signed HTLC, which is lost with the connection. The close is cooperative."""

from contextlib import suppress

import pytest
from fault_pair import STEP_S, started_pair
from lossy_node import THEM, US, Step
from neighbour import NEIGHBOURS, installed
from waiting import until

pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(1_200)]

ANSWER_S = 3


@pytest.mark.parametrize("peer", [installed(name) for name in NEIGHBOURS])
async def test_the_peer_retransmits_its_htlc_and_its_shutdown(peer):
    async with started_pair(peer, "cut", embedded=True) as pair:
        node, (txid,) = pair.node, pair.usable
        node.lose_at(Step(THEM, ("UpdateAddHtlc",)), is_one_way=True)
        node.messages.clear()
        pair.begin(pair.friend.pay((await node.invoice(amount_msat=5_000_000))["bolt11"]))
        await until(lambda: (THEM, "CommitmentSigned") in node.messages, STEP_S, "the HTLC is signed")
        await pair.begin_close(US, txid)
        await until(lambda: (US, "Shutdown") in node.messages, STEP_S, "our shutdown is sent")
        with suppress(TimeoutError, AssertionError):  # a peer may wait for our revocation first
            await until(lambda: (THEM, "Shutdown") in node.messages, ANSWER_S, "it is answered")
        await pair.strike()
        await pair.closed(txid)
        assert (US, "UpdateFailHtlc") in node.messages
