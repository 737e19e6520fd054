"""Lists as LND pages them, over entries that the node pages otherwise."""

import pytest
from payment_views import view

from lndapi.handlers import forwarding_history as forwards
from lndapi.handlers import paging
from lndapi.handlers.forwarding_history import forwarding_history
from lndapi.handlers.payment_history import list_payments
from lndapi.node import HandlerContext
from lndapi.protos.lightning_pb2 import ForwardingHistoryRequest, ListPaymentsRequest

US = 1_000_000


def entry(second: int) -> dict:
    """Both a payment and a forward. Every third came in by channel 3."""
    forward = {
        "in_channel": "0x0x1" if second % 3 else "0x0x3",
        "out_channel": "2x2x2",
        "in_msat": 2_000,
        "out_msat": 1_000,
    }
    payment = view("failed" if second % 2 else "settled", second * US, second * US)
    return {
        **payment,
        **forward,
        "in_htlc_id": 0,
        "out_htlc_id": None,
        "ended_s": float(second),
        "begun_s": float(second),
    }


ENTRIES = [entry(second) for second in range(1, 31)]


async def ask(name, *, after=None, before=None, count, skip=0, settled=False, in_channels=None):
    """As the node answers: the newest first, or what comes after a number, in order."""
    found = [each for each in ENTRIES if (after or 0) < each["number"] < (before or 1 << 62)]
    found = [each for each in found if not settled or each["status"] == "settled"]
    found = [each for each in found if not in_channels or each["in_channel"] in in_channels]
    return found[skip:][:count] if after is not None else found[::-1][:count]


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr(paging, "MAX_LISTED", 4)
    monkeypatch.setattr(forwards, "PAGE", 4)
    return HandlerContext(ask, None)


async def times(node, **request):
    found = await list_payments(node, ListPaymentsRequest(include_incomplete=True, **request))
    return [payment.creation_date for payment in found.payments], found


async def test_payments_forwards_and_backwards(node):
    first, answer = await times(node, max_payments=3)
    assert first == [1, 2, 3]
    assert (await times(node, max_payments=3, index_offset=answer.last_index_offset))[0] == [4, 5, 6]
    last, answer = await times(node, max_payments=3, reversed=True)
    assert last == [28, 29, 30]
    before = answer.first_index_offset
    assert (await times(node, max_payments=3, reversed=True, index_offset=before))[0] == [25, 26, 27]
    settled = await list_payments(node, ListPaymentsRequest(max_payments=4, creation_date_start=9))
    assert [payment.creation_date for payment in settled.payments] == [10, 12, 14, 16]


@pytest.mark.parametrize(("newest", "expected"), [(False, [9, 10, 11]), (True, [12, 13, 14])])
async def test_a_time_range_is_passed_to_the_node(newest, expected):
    answers = []

    async def counting(name, **arguments):
        answers.append(await ask(name, **arguments))
        return answers[-1]

    span = {"creation_date_start": 9, "creation_date_end": 14}
    assert (await times(HandlerContext(counting, None), max_payments=3, reversed=newest, **span))[
        0
    ] == expected
    assert list(map(len, answers)) == [3]


async def test_forwards_of_a_time_in_several_answers(node):
    """As charge-lnd reads them: by how many it has seen."""
    seen, offset = [], 0
    while True:
        request = ForwardingHistoryRequest(start_time=5, end_time=20, index_offset=offset, num_max_events=7)
        answer = await forwarding_history(node, request)
        if not answer.forwarding_events:
            break
        seen += [event.timestamp for event in answer.forwarding_events]
        offset = answer.last_offset_index
    assert seen == list(range(5, 20 + 1))


async def test_pages_of_one_channels_forwards_have_each_once(node):
    seen, offset = [], 0
    while True:
        request = ForwardingHistoryRequest(incoming_chan_ids=[3], index_offset=offset, num_max_events=3)
        answer = await forwarding_history(node, request)
        if not answer.forwarding_events:
            break
        seen += [event.timestamp for event in answer.forwarding_events]
        offset = answer.last_offset_index
    assert seen == list(range(3, 30 + 1, 3))
