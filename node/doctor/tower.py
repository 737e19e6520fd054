"""`lnnode doctor` for a tower's bitcoind."""

from collections.abc import AsyncIterator

from node.backend.store.identity import CHAIN_HASHES
from node.config.tower import TowerConfig
from node.doctor.finding import Finding, bad, good, warn
from node.errors import Refused
from node.tower.bitcoind import RPC_CALLS, bitcoind_client, may_call_more


async def chain(config: TowerConfig) -> AsyncIterator[Finding]:
    client, http = bitcoind_client(config.bitcoind)
    try:
        state, (genesis,) = await client.state(), await client.block_hashes([0])
        relays = await client.relays_transactions()
        is_unrestricted = bool(config.bitcoind.user) and await may_call_more(client)
    except Refused as error:
        yield bad(f"bitcoind: {error}", "start it, or correct the `bitcoind` section")
        return
    finally:
        await http.close()
    if genesis != CHAIN_HASHES[config.network]:
        yield bad(f"bitcoind: is not on {config.network}", "correct `network` or `bitcoind.url`")
    elif state.headers > state.tip.height + 1:
        yield warn(f"bitcoind: is at block {state.tip.height} of {state.headers}", "wait until it has synced")
    else:
        yield good(f"bitcoind: answers, at block {state.tip.height}")
    if is_unrestricted:
        yield warn(
            f"bitcoind: the user {config.bitcoind.user} may make calls that a tower does not need, such as `stop`",
            "unless that bitcoind serves only this tower, give the tower a user of its own, with "
            f"rpcwhitelistdefault=0 and rpcwhitelist=USER:{','.join(RPC_CALLS)}",
        )
    if not relays:
        yield warn(
            "bitcoind: runs with -blocksonly", "remove that: its penalties would stand out, and relay poorly"
        )
