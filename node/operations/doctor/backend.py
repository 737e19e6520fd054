"""`lnnode doctor` checks of a backend: database, chain, clock, wallet and the running process."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import TYPE_CHECKING

from node.errors import Refused
from node.operations.doctor.finding import Finding, Severity, bad, good, warn
from node.runtime.config.model import BackendConfig
from node.runtime.release import release

if TYPE_CHECKING:
    from node.backend.chain.bitcoind.chain_client import ChainClient

MAX_CLOCK_AHEAD_S = 600  # of the tip's timestamp over our clock; miners' clocks usually differ less
MAX_TIP_AGE_S = 3 * 3_600  # without a block on a public chain: either it is not synced or our clock is ahead
CHAIN_TIMEOUT_S = 5.0  # the client itself waits for as long as a bitcoind takes to load
TIME_AT, TIME_SIZE = 68, 4  # of a block's header


async def chain(config: BackendConfig, now_s: float) -> AsyncIterator[Finding]:
    from node.backend.store.identity import CHAIN_HASHES  # noqa: PLC0415 - a frontend never needs it
    from node.operations.doctor import wallet  # noqa: PLC0415 - as above
    from node.operations.doctor.fallbacks import fallbacks  # noqa: PLC0415 - as above
    from node.standalone import chain_client  # noqa: PLC0415 - as above

    others = await fallbacks(config)
    has_fallback = any(each.level is Severity.GOOD for each in others)
    client, http = chain_client(config.bitcoind)
    try:
        async with asyncio.timeout(CHAIN_TIMEOUT_S):
            tip = await client.best_block()
        (genesis,) = await client.block_hashes([0])
        block = await client.block(tip.hash)
        if genesis == CHAIN_HASHES[config.network]:
            yield good(f"chain: bitcoind is on {config.network}, block {tip.height}")
        else:
            yield bad(f"chain: bitcoind is not on {config.network}", "set network, or bitcoind.url")
        if block is not None:
            yield _clock(
                int.from_bytes(block[TIME_AT : TIME_AT + TIME_SIZE], "little") - now_s, config.network
            )
        yield await _mempool(client, config.bitcoind.zmq)
        if config.features.zero_fee_commitments:
            yield await _zero_fee(client)
        async for finding in wallet.examine(config, client):
            yield finding
    except (Refused, TimeoutError) as error:
        yield (warn if has_fallback else bad)(
            f"chain: {str(error) or 'no answer in time'}",
            "check bitcoind.url and its credentials; a wallet that is not there: bitcoin-cli createwallet NAME",
        )
    finally:
        await http.close()
    for each in others:
        yield each


async def _zero_fee(client: "ChainClient") -> Finding:
    from node.backend.chain import chain_start  # noqa: PLC0415 - only here

    if obstacle := await chain_start.zero_fee_obstacle(client, before=chain_start.UNKNOWN_VERSION):
        return bad(f"chain: {obstacle}", chain_start.UPGRADE_BITCOIND)
    return good("chain: bitcoind relays zero-fee commitments")


async def _mempool(client: "ChainClient", endpoint: str) -> Finding:
    from node.backend.chain import chain_start  # noqa: PLC0415 - only here

    if await chain_start.is_blocks_only(client):
        return bad(f"chain: {chain_start.BLOCKS_ONLY}", chain_start.RELAY_TRANSACTIONS)
    try:
        topics = await client.notices(endpoint) if endpoint else frozenset()
    except Refused as error:  # an rpcwhitelist may lack the call; the later checks still run
        return warn(f"chain: no word of what bitcoind tells by ZMQ: {error}", chain_start.ZMQ_REMEDY)
    if "pubrawtx" not in topics:
        return warn(f"chain: {chain_start.NO_ZMQ_WARNING}", chain_start.ZMQ_REMEDY)
    return good(f"chain: bitcoind tells of blocks and transactions at {endpoint}")


def _clock(ahead_s: float, network: str) -> Finding:
    if ahead_s > MAX_CLOCK_AHEAD_S:
        return bad(
            f"clock: the last block is {ahead_s:.0f} s in our future", "set the clock: run an NTP client"
        )
    if network != "regtest" and -ahead_s > MAX_TIP_AGE_S:
        return warn(
            f"clock: the last block is {-ahead_s / 3_600:.1f} h old", "is bitcoind synced, the clock right?"
        )
    return good("clock: fits the last block's")


def running(config: BackendConfig) -> Iterator[Finding]:
    """The findings that a running backend reports, if there is one."""
    from node.runtime.http.api_client import BackendUnreachable, api_of, backend_at, if_known  # noqa: PLC0415 - only here

    try:
        api = backend_at(api_of(config))
        role = if_known(api.role)
        view = None if role and role["role"] == "standby" else api.cluster()
    except BackendUnreachable:
        yield good("no backend runs here now")
        return
    except Refused as error:
        yield bad(f"API: {error}", "does it run with this configuration?")
        return
    backend = view["backend"] if view else role
    assert backend is not None
    theirs, ours = backend["version"], release()
    if theirs != ours:
        yield warn(
            f"versions: the backend that runs is {theirs}, installed is {ours}", "run `lnnode upgrade`"
        )
    if view is None:
        assert role is not None
        yield good(f"a standby runs here; {role['leader'] or 'it'} leads")
        return
    if view["backend"]["chain_trouble"]:
        yield bad(f"chain: {view['backend']['chain_trouble']}", "fix bitcoind: no channel is safe without it")
    for each in view["frontends"]:
        if each["version"] != theirs:
            yield warn(
                f"versions: frontend {each['id']} runs {each['version']}, the backend {theirs}", "upgrade it"
            )
    yield good(f"a backend runs here, with {len(view['frontends'])} frontends")
    yield from settings(config)


def settings(config: BackendConfig) -> Iterator[Finding]:
    """Compare the backends' files with each other and with the stored settings, as the leader sees them."""
    from node.backend.settings import differs, remedy_for  # noqa: PLC0415 - a frontend never needs it
    from node.runtime.http.api_client import api_of, backend_at, if_known  # noqa: PLC0415 - as above

    try:
        api = backend_at(api_of(config))
        stored, backends = if_known(api.getconfig), if_known(api.backends)
    except Refused as error:
        yield warn(f"settings: were not compared: {error}", "run this again once the leader answers")
        return
    if stored is None:
        return
    for each in backends or ():
        if each["differs"]:
            yield warn(f"{each['name']}: {differs(each['differs'])}", remedy_for(each["differs"]))
    if stored["pending"]:
        yield warn(f"settings: not in force yet: {', '.join(stored['pending'])}", "restart the leader")
    replaced = ", ".join(stored["overridden"])
    note = f"; `lnnode config set` has replaced the leader's file's {replaced}" if replaced else ""
    yield good(f"settings: version {stored['version']}{note}")
