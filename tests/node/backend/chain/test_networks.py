"""Every network that a configuration may name has its parameters."""

import hashlib
import struct

import pytest

from node.backend.store import identity
from node.config.loading import load
from node.config.model import BackendConfig
from node.install.render.containers import RPC_PORTS
from node.install.render.membership import NETWORKS


@pytest.mark.parametrize("network", NETWORKS)
def test_a_network_is_known_everywhere(network):
    config = load(BackendConfig, None, {"LNNODE_NETWORK": network, "LNNODE_BITCOIND__COOKIE_FILE": "cookie"})
    tables = (identity.CHAIN_HASHES, identity.MAX_PUSH_PPM, identity.MINIMUM_DEPTH, identity.INVOICE_NETWORKS)
    assert all(config.network in table for table in (*tables, RPC_PORTS))
    assert set(identity.CHAIN_HASHES) == set(NETWORKS)


def test_testnet4_has_the_genesis_block_of_bip_94_and_testnets_invoices():
    merkle_root = bytes.fromhex("7aa0a7ae1e223414cb807e40cd57e667b718e42aaf9306db9102fe28912b7b4e")[::-1]
    header = struct.pack("<I32s32sIII", 1, bytes(32), merkle_root, 1_714_777_860, 0x1D00FFFF, 393_743_547)
    assert identity.CHAIN_HASHES["testnet4"] == hashlib.sha256(hashlib.sha256(header).digest()).digest()
    assert identity.INVOICE_NETWORKS["testnet4"] == identity.INVOICE_NETWORKS["testnet"]
