"""The tower's connection to its bitcoind."""

from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.credentials import credentials
from node.backend.chain.bitcoind.rpc import BitcoindRpc
from node.runtime.config.tower import TowerBitcoindConfig
from node.runtime.http.client import HttpClient


def bitcoind_client(config: TowerBitcoindConfig) -> tuple[BitcoindClient, HttpClient]:
    """The caller closes the HTTP connection."""
    http = HttpClient(config.url)
    return BitcoindClient(BitcoindRpc(http, credentials(config))), http
