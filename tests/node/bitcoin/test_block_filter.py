"""BIP 158 filters; the chain contract compares them with Bitcoin Core's."""

import pytest

from node.bitcoin.block_filter import build, matches
from node.errors import MalformedMessage

TESTNET_GENESIS = bytes.fromhex("000000000933ea01ad0ee984209779baaec3ced90fa3f408719526f8d77f4943")[::-1]
GENESIS_SCRIPT = bytes.fromhex(
    "4104678afdb0fe5548271967f1a67130b7105cd6a828e03909a67962e0ea1f61deb649f6bc3f4cef38c4f35504e51ec112de5c384df7"
    "ba0b8d578a4c702b6bf11d5fac"
)
SCRIPTS = [bytes([size]) * size for size in range(1, 256)]


def test_the_first_vector_of_the_bip():
    assert build(TESTNET_GENESIS, [GENESIS_SCRIPT]).hex() == "019dfca8"


def test_it_matches_its_scripts_and_no_others():
    inside, outside = SCRIPTS[::2], SCRIPTS[1::2]
    coded = build(TESTNET_GENESIS, inside)
    assert all(matches(coded, TESTNET_GENESIS, [outside[0], script]) for script in inside)
    assert not matches(coded, TESTNET_GENESIS, outside)
    assert not matches(build(TESTNET_GENESIS, []), TESTNET_GENESIS, SCRIPTS)


@pytest.mark.parametrize("size", [0, 1, 40])
def test_a_truncated_filter_is_not_taken_for_a_miss(size):
    with pytest.raises(MalformedMessage):
        matches(build(TESTNET_GENESIS, SCRIPTS)[:size], TESTNET_GENESIS, [GENESIS_SCRIPT])
