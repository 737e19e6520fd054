"""Keys and addresses are those of BIP 84 and BIP 86, and stay within what other wallets look at."""

import pytest

from node.errors import Refused
from node.wallet import addresses
from node.wallet.addresses import CHANGE_WINDOW, GAP_LIMIT, AddressPool
from node.wallet.keys import Keychain, KeyPath

ABANDON = bytes(16)  # the entropy of the BIPs' twelve words


@pytest.mark.parametrize(
    ("path", "address"),
    [
        (KeyPath("bech32", False, 0), "bc1qcr8te4kr609gcawutmrza0j4xv80jy8z306fyu"),
        (KeyPath("bech32", False, 1), "bc1qnjg0jd8228aq7egyzacy8cys3knf9xvrerkf9g"),
        (KeyPath("bech32", True, 0), "bc1q8c6fshw2dlwun7ekn9qwf37cu2rn755upcp6el"),
        (KeyPath("bech32m", False, 0), "bc1p5cyxnuxmeuwuvkwfem96lqzszd02n6xdcjrs20cac6yqjjwudpxqkedrcr"),
        (KeyPath("bech32m", True, 0), "bc1p3qkhfews2uk44qtvauqyr2ttdsw7svhkl9nkm9s9c3x4ax5h60wqwruhk7"),
    ],
)
def test_the_vectors_of_the_bips(path, address):
    assert Keychain(ABANDON, "mainnet").address(path) == address


def test_only_private_descriptors_have_secrets():
    keys = Keychain(ABANDON, "mainnet")
    assert keys.descriptors()[0].text.startswith("wpkh([73c5da0a/84h/0h/0h]xpub6CatWdiZ")
    assert not any("xprv" in each.text for each in keys.descriptors())
    assert all("xprv" in each.text for each in keys.descriptors(private=True))


def test_change_stays_in_a_window_above_the_last_confirmed_address():
    book = AddressPool(Keychain(ABANDON, "regtest"))
    assert [book.change().number for _ in range(CHANGE_WINDOW)] == list(range(CHANGE_WINDOW))
    book.paid(book.keys.script(KeyPath("bech32", True, 9)))
    assert {book.change().number for _ in range(30)} == set(range(9)), "unpaid ones again"
    book.paid(book.keys.script(KeyPath("bech32", True, 3)), height=1)
    assert max(book.change().number for _ in range(30)) == 3 + CHANGE_WINDOW


def test_receive_addresses_end_where_a_recovery_would(monkeypatch):
    monkeypatch.setattr(addresses, "MAX_GAP", 25)
    book = AddressPool(Keychain(ABANDON, "regtest"))
    given = [book.receive("bech32") for _ in range(25)]
    assert [each.number for each in given] == list(range(25))
    with pytest.raises(Refused, match="25 addresses in a row are unpaid"):
        book.receive("bech32")
    book.paid(book.keys.script(given[0]), height=1)
    assert book.receive("bech32").number == 25


def test_restores_skip_addresses_but_never_the_gap_limit():
    book = AddressPool(Keychain(ABANDON, "regtest"))
    book.paid(book.keys.script(KeyPath("bech32", False, 2)), height=1)
    for _ in range(4):
        book.skip_lost()
    assert 12 < book.receive("bech32").number < 2 + GAP_LIMIT
