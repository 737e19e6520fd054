"""`lnnode doctor` checks of `bitcoind.fallbacks`: whether each could take over now."""

import asyncio

from node.backend.chain import chain_start
from node.backend.chain.bitcoind.chain_client import ChainState
from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.bitcoind.rpc import BitcoindRpc
from node.backend.store.identity import CHAIN_HASHES
from node.config.model import BackendConfig
from node.doctor.finding import Finding, bad, good, warn
from node.errors import Refused
from node.runtime.http.client import HttpClient
from node.standalone import credentials

TIMEOUT_S = 5.0
MAX_APART = 1  # blocks: one may be on its way


async def fallbacks(config: BackendConfig) -> list[Finding]:
    if not config.bitcoind.fallbacks:
        return []
    sections = config.bitcoind.by_field
    https = [HttpClient(each.url) for each in sections.values()]
    first, *others = (
        BitcoindClient(BitcoindRpc(http, credentials(each, field), timeout_s=TIMEOUT_S).for_failover())
        for http, (field, each) in zip(https, sections.items(), strict=True)
    )
    try:
        return await asyncio.gather(
            *(
                _examine(config, field, each, first)
                for field, each in zip(list(sections)[1:], others, strict=True)
            )
        )
    finally:
        for http in https:
            await http.close()


async def _examine(
    config: BackendConfig, field: str, client: BitcoindClient, first: BitcoindClient
) -> Finding:
    section = config.bitcoind.by_field[field]
    name = f"chain: the fallback {section.url}"
    try:
        if await client.block_hashes([0]) != [CHAIN_HASHES[config.network]]:
            return bad(f"{name} is not on {config.network}", f"correct {field}.url")
        state = await client.state()
    except Refused as error:
        return warn(f"{name} cannot take over: {error}", f"start it, or correct {field}")
    if difference := await _difference(state, client, first):
        return warn(f"{name} {difference}", "check the logs and the peers of both")
    if await chain_start.is_blocks_only(client):
        return warn(f"{name} runs with -blocksonly", chain_start.RELAY_TRANSACTIONS)
    if not await _publishes_transactions(client, section.zmq):
        return warn(
            f"{name} does not publish transactions over ZMQ; while it is in use, replacement cycling can steal an HTLC",
            f"set zmqpubrawtx and zmqpubhashblock to one endpoint in its bitcoin.conf, and name it in {field}.zmq",
        )
    pruned = "" if state.pruned_below is None else f", pruned below {state.pruned_below}"
    return good(f"{name} is at block {state.tip.height}{pruned}")


async def _difference(state: ChainState, client: BitcoindClient, first: BitcoindClient) -> str:
    """How the fallback's chain differs from the primary's. Empty also if that is down, which has its own finding."""
    if state.headers - state.tip.height > MAX_APART:
        return f"is syncing, at block {state.tip.height} of {state.headers}"
    try:
        theirs = (await first.state()).tip.height
        common = [min(theirs, state.tip.height)]
        if await first.block_hashes(common) != await client.block_hashes(common):
            return f"and the first bitcoind disagree about block {common[0]}"
    except Refused:
        return ""
    is_apart = abs(theirs - state.tip.height) > MAX_APART
    return f"is at block {state.tip.height}, and the first bitcoind at {theirs}" if is_apart else ""


async def _publishes_transactions(client: BitcoindClient, endpoint: str) -> bool:
    try:
        return bool(endpoint) and "pubrawtx" in await client.notices(endpoint)
    except Refused:
        return False
