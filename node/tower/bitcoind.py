"""The tower's connection to its bitcoind."""

from node.backend.chain.bitcoind.chain_client import BitcoindRpcError, CredentialsRefused
from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.credentials import credentials
from node.backend.chain.bitcoind.rpc import BitcoindRpc
from node.config.tower import TowerBitcoindConfig
from node.runtime.http.client import HttpClient

# All that a tower and its `doctor` call, for bitcoind's rpcwhitelist.
RPC_CALLS = (
    *("getblockchaininfo", "getblockhash", "getblockheader", "getblock"),
    *("getrawtransaction", "gettxout", "sendrawtransaction", "getnetworkinfo"),
)


def bitcoind_client(config: TowerBitcoindConfig) -> tuple[BitcoindClient, HttpClient]:
    """The caller closes the HTTP connection."""
    http = HttpClient(config.url)
    return BitcoindClient(BitcoindRpc(http, credentials(config))), http


async def may_call_more(client: BitcoindClient) -> bool:
    """Whether no whitelist holds its user to RPC_CALLS, tried with a call that changes nothing. Raises Refused."""
    try:
        await client.rpc.call("uptime")
    except CredentialsRefused:
        return False
    except BitcoindRpcError:  # it got past the whitelist
        return True
    return True
