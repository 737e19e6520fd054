"""The embedded chain's RPC: importing it fills the table of methods."""

from lnsim.chain.rpc import (
    blocks,
    mempool,
    mining,
    scans,
    wallet_admin,
    wallet_coins,
    wallet_history,
    wallet_psbt,
    wallet_spend,
)
from lnsim.chain.rpc.protocol import answer
from lnsim.chain.rpc.session import RpcContext

__all__ = [
    "RpcContext",
    "answer",
    "blocks",
    "mempool",
    "mining",
    "scans",
    "wallet_admin",
    "wallet_coins",
    "wallet_history",
    "wallet_psbt",
    "wallet_spend",
]
