"""`lnnode doctor` checks of a backend: database, chain, clock, wallet and the running process."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import TYPE_CHECKING

from node.config.model import BackendConfig
from node.config.scope import named_in
from node.doctor import alarms as doctor_alarms
from node.doctor.finding import Finding, Severity, bad, good, warn
from node.errors import ErrorCode, Refused
from node.runtime.diagnosis.database import CANNOT_COMMIT
from node.runtime.release import release
from node.schema.status import AlarmInfo

if TYPE_CHECKING:
    from node.backend.chain.bitcoind.chain_client import ChainClient
    from node.schema.api import BlockingApi

# The tip's timestamp over our clock. Consensus allows two hours; miners' clocks usually differ far less.
MAX_TIP_AHEAD_S, USUAL_TIP_AHEAD_S = 7_200 + 600, 600
DATED_AHEAD = ("testnet", "testnet4")  # miners date blocks ahead, to mine them at the lowest difficulty
MAX_TIP_AGE_S = 3 * 3_600  # without a block on a public chain: either it is not synced or our clock is ahead
STOPS_CALLS = tuple(kind.code for kind in CANNOT_COMMIT)
CHAIN_TIMEOUT_S = 4.0  # the client itself waits for as long as a bitcoind takes to load


async def chain(config: BackendConfig, now_s: float) -> AsyncIterator[Finding]:
    from node.doctor import wallet  # noqa: PLC0415 - a frontend never needs it
    from node.doctor.fallbacks import fallbacks  # noqa: PLC0415 - as above
    from node.standalone import chain_client  # noqa: PLC0415 - as above

    others = await fallbacks(config)
    has_fallback = any(each.level is Severity.GOOD for each in others)
    client, http = chain_client(config.bitcoind)
    try:
        async with asyncio.timeout(CHAIN_TIMEOUT_S):
            state = await client.state()
        for finding in await _start_findings(client, config, state.tip.height):
            yield finding
        yield _clock(state.time_s - now_s, config.network)
        yield await _mempool(client, config.bitcoind.zmq)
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


async def _start_findings(client: "ChainClient", config: BackendConfig, height: int) -> list[Finding]:
    """The checks that the backend makes at its start."""
    from node.access.offline_settings import in_force  # noqa: PLC0415 - as above
    from node.backend.chain.chain_start import bitcoind_problems  # noqa: PLC0415 - only here

    problems = await bitcoind_problems(client, config, has_channels=False)
    if not all(
        problem.is_passing for problem in problems
    ):  # a stored setting may allow what the file does not
        config = await asyncio.to_thread(in_force, config)
        problems = await bitcoind_problems(client, config, has_channels=False)
    findings = [
        warn(f"chain: the backend waits for bitcoind: {problem.text}", problem.remedy or "let it catch up")
        if problem.is_passing
        else bad(f"chain: {problem.text}", problem.remedy)
        for problem in problems
    ]
    return findings or [good(f"chain: bitcoind is on {config.network}, block {height}")]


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
    if ahead_s > (MAX_TIP_AHEAD_S if network in DATED_AHEAD else USUAL_TIP_AHEAD_S):
        finding = bad if ahead_s > MAX_TIP_AHEAD_S else warn
        return finding(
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
        api = backend_at(api_of(config), doctor_alarms.ANSWER_S)
        alarms = list(doctor_alarms.of_backend(_alarms_of(api)))
        yield from alarms
        if any(alarm.code in STOPS_CALLS for alarm in alarms):
            return
        role = if_known(api.role)
        view = None if role and role["role"] == "standby" else api.cluster()
    except BackendUnreachable:
        yield good("no backend runs here now")
        return
    except Refused as error:
        yield Finding(
            Severity.BAD, f"API: {error}", "does it hang, or run with another configuration?", "", STOPS_CALLS
        )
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
    if view["backend"]["chain_trouble"] and not any(alarm.level is Severity.BAD for alarm in alarms):
        yield bad(f"chain: {view['backend']['chain_trouble']}", "fix bitcoind: no channel is safe without it")
    for each in view["frontends"]:
        if each["version"] != theirs:
            yield warn(
                f"versions: frontend {each['id']} runs {each['version']}, the backend {theirs}", "upgrade it"
            )
    yield good(f"a backend runs here, with {len(view['frontends'])} frontends")
    yield from settings(config)


def _alarms_of(api: "BlockingApi") -> list[AlarmInfo]:
    """Nothing from a standby that cannot pass calls on; the calls that follow say so."""
    try:
        return api.alarms()
    except Refused as error:
        if error.error_code is not ErrorCode.NOT_LEADER:
            raise
    return []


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
    is_on_tcp = config.api_address != config.local_api_address
    if not stored.get("programs_need_local_socket", True):
        text = (
            "settings: whoever has api_password can set channel_backup.command over TCP, and so run programs"
        )
        remedy = "run `lnnode config set programs_need_local_socket true`"
        yield (
            warn(text, remedy)
            if is_on_tcp
            else good(f"{text}, once a backend's API is on TCP; to prevent it, {remedy}")
        )
    if keys := list(named_in(config)):
        yield good(
            f"settings: this host's file sets {', '.join(keys)}; `lnnode config migrate` moves them out"
        )
    replaced = ", ".join(stored["overridden"])
    note = f"; `lnnode config set` has replaced the leader's file's {replaced}" if replaced else ""
    yield good(f"settings: version {stored['version']}{note}")
