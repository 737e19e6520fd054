"""Outcomes that were reported as final, held against later reports and against the other end's."""

import hashlib

import pytest

from lnsim.chain.close_outputs import SpentHtlcOutput
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.run.checks.reports import false_reports
from node.crypto.hashes import ripemd160

PREIMAGE = b"\7" * 32
HASH = hashlib.sha256(PREIMAGE).hexdigest()
DUST_MSAT = 3_000_000


class Listing:
    """A node that only lists."""

    def __init__(self, **lists):
        self._lists = lists

    async def call(self, name, **_):
        return self._lists.get(name, [])


def payment(status, destination="hub id"):
    preimage = PREIMAGE.hex() if status == "settled" else None
    known = {"kind": "payment", "payment_hash": HASH, "begun_s": 1.0, "amount_msat": 9_000_000}
    return known | {"status": status, "preimage": preimage, "destination": destination}


def invoice(state, received_msat=0):
    known = {"kind": "invoice", "payment_hash": HASH, "stranded_msat": 0}
    return known | {"state": state, "paid": state == "settled", "received_msat": received_msat}


def ledger(hub, peer):
    return ExpectedBalances({"hub": hub, "peer": peer}, {"hub": "hub id", "peer": "peer id"})


@pytest.mark.parametrize(
    ("earlier", "hubs", "peers", "complaint"),
    [
        ([invoice("open")], [invoice("settled", 5)], [payment("settled")], ""),
        (
            [invoice("cancelled")],
            [invoice("settled", 5)],
            [],
            "as cancelled with 0 msat, and later as settled",
        ),
        ([invoice("settled", 5)], [invoice("settled", 1)], [], "and later as settled with 1 msat"),
        ([payment("failed", "x"), payment("settled", "x")], [], [], "as failed, and later as settled"),
        ([], [invoice("cancelled")], [payment("settled")], "as settled, and hub its invoice as cancelled"),
        ([], [invoice("settled", 5)], [payment("failed")], "as failed, and hub its invoice as settled"),
        ([], [], [payment("settled") | {"preimage": "00" * 32}], "as settled without its preimage"),
    ],
)
async def test_final_outcomes_stay_and_agree(earlier, hubs, peers, complaint):
    found = await false_reports(
        ledger(Listing(invoices=hubs), Listing(payments=peers)), earlier, (), DUST_MSAT
    )
    assert [complaint in each for each in found] == ([True] if complaint else [])


@pytest.mark.parametrize(("sat", "count"), [(9_000, 1), (2_000, 0)])
async def test_a_settled_invoice_whose_htlc_timed_out_is_false_unless_it_was_dust(sat, count):
    books = ledger(Listing(invoices=[invoice("settled", 5)]), Listing(payments=[payment("failed")]))
    books.force_closed("peer", "channel")
    timeout = SpentHtlcOutput("channel", ripemd160(bytes.fromhex(HASH)), sat, with_preimage=False)
    assert len(await false_reports(books, [], [timeout], DUST_MSAT)) == count
