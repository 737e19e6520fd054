"""Whatever consensus accepts is parsed, and a count that the bytes can't back costs nothing."""

import pytest

from node.bitcoin.block import (
    HEADER_SIZE,
    compact_size,
    parse_block,
    parse_transaction,
    serialize_transaction,
)
from node.bitcoin.transaction import TxIn, TxOut, parse, txid_of, weight
from node.errors import MalformedMessage

COIN, PAID = TxIn(b"c" * 32, 0), TxOut(1_000, b"\0\x14" + bytes(20))
MAX_BLOCK_WEIGHT = 4_000_000
MAX_MONEY_SAT = 21 * 10**14


def witnessed(*items):
    return TxIn(b"w" * 32, 1, witness=items)


EXTREMES = {
    "a block full of witness items": lambda: (2, [witnessed(*[b""] * 3_990_000)], [PAID], 0),
    "a block full of one witness item": lambda: (2, [witnessed(bytes(3_990_000))], [PAID], 0),
    "items around each CompactSize step": lambda: (
        (2, [witnessed(*map(bytes, (252, 253, 65_535, 65_536)))], [PAID], 0)
    ),
    "a block full of inputs": lambda: (2, [TxIn(b"c" * 32, n) for n in range(24_000)], [PAID], 0),
    "a block full of empty outputs": lambda: (2, [COIN], [TxOut(0, b"")] * 110_000, 0),
    "a block full of one script": lambda: (2, [COIN], [TxOut(0, b"\x6a" * 990_000)], 0),
    "a script that ends within a push": lambda: (2, [COIN], [TxOut(MAX_MONEY_SAT, b"\x4e\xff")], 0),
    "inputs with and without witness": lambda: (0, [COIN, witnessed(b"", b"\x50annex")], [PAID], 0),
    "a coinbase": lambda: (
        2**32 - 1,
        [TxIn(bytes(32), 2**32 - 1, 0, b"\1\1", (bytes(32),))],
        [PAID],
        2**32 - 1,
    ),
}


@pytest.mark.parametrize("name", EXTREMES)
def test_what_a_block_can_hold_is_parsed(name):
    version, inputs, outputs, locktime = EXTREMES[name]()
    raw = serialize_transaction(version, inputs, outputs, locktime)
    (mined,) = parse_block(bytes(HEADER_SIZE) + b"\1" + raw).transactions
    for tx in (mined, parse.__wrapped__(raw)):  # not cached: it is large
        assert (tx.version, list(tx.inputs), list(tx.outputs)) == (version, inputs, outputs)
        assert tx.locktime == locktime
    assert (mined.txid, mined.weight) == (txid_of(raw), weight(raw)), "libwally agrees"
    assert mined.weight < MAX_BLOCK_WEIGHT


def test_every_truncation_is_malformed():
    raw = serialize_transaction(2, [COIN, witnessed(b"ab", bytes(300), b"c" * 9)], [PAID, PAID], 7)
    block = bytes(HEADER_SIZE) + b"\1" + raw
    for read, whole in ((parse_transaction, raw), (parse, raw), (parse_block, block)):
        for length in range(len(whole)):
            with pytest.raises(MalformedMessage):
                read(whole[:length])


@pytest.mark.parametrize("count", [252, 2**16, 2**32, 2**64 - 1])
def test_a_count_beyond_the_data_is_malformed(count):
    raw = serialize_transaction(2, [witnessed(b"")], [PAID], 0)
    with pytest.raises(MalformedMessage):
        parse_transaction(raw[:-6] + compact_size(count) + raw[-5:])
    with pytest.raises(MalformedMessage):
        parse_block(bytes(HEADER_SIZE) + compact_size(count) + raw)
