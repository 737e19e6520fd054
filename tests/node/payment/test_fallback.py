"""The addresses are those of BOLT 11's and BIP 350's examples."""

import pytest

from node.errors import Invalid
from node.payment.fallback import fallback_address, fallback_of


# bolt11.fields.fallback
@pytest.mark.parametrize(
    ("address", "network", "version"),
    [
        ("mk2QpYatsKicvFVuTAQLBryyccRXMUaGHP", "testnet", 17),
        ("1RustyRX2oai4EYYDpQGWvEL62BBGqN9T", "bitcoin", 17),
        ("3EktnHQD7RiAE6uzMj2ZifT9YgRrkSgzQX", "bitcoin", 18),
        ("bc1qw508d6qejxtdg4y5r3zarvary0c5xw7kv8f3t4", "bitcoin", 0),
        ("bc1p0xlxvlhemja6c4dqv22uapctqupfhlxm9h8z3k2e72q4k9hcz7vqzk5jj0", "bitcoin", 1),
    ],
)
def test_an_address_comes_back_as_it_was_and_only_on_its_network(address, network, version):
    fallback = fallback_of(address, network)
    assert (fallback.version, fallback_address(fallback, network)) == (version, address)
    for text, other in ((address, "regtest" if network == "bitcoin" else "bitcoin"), (address[:-1], network)):
        with pytest.raises(Invalid, match="fallback_address"):
            fallback_of(text, other)
