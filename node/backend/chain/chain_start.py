"""Startup checks of bitcoind: waits while it is down or syncing, and fails on a misconfiguration."""

import asyncio
from collections.abc import Callable

from msgspec import Struct

from node.backend.chain.bitcoind.bitcoind_wallet import wallet_of
from node.backend.chain.bitcoind.chain_client import (
    BitcoindRpcError,
    ChainClient,
    ChainState,
    ChainUnavailable,
    CredentialsRefused,
)
from node.backend.chain.bitcoind.rpc import NO_SUCH_METHOD, NO_SUCH_WALLET
from node.backend.chain.wallet.health import WHICH_WALLET
from node.backend.store.identity import CHAIN_HASHES
from node.chain.sync_health import MAX_BEHIND, MAX_BLOCK_GAP_S, download_matters
from node.config.model import BackendConfig
from node.errors import Misconfigured, Refused
from node.membership.start_problem import StartProblem
from node.runtime import logs
from node.waits.wait_table import WaitKind

RETRY_S = WaitKind.BITCOIND_START.deadline.s
LOG_EVERY = 60  # tries between two log lines about the wait
# Replacement cycling: a peer replaces our HTLC-timeout with its preimage spend, and evicts that a moment
# later. Polling the mempool can miss the preimage.
NO_ZMQ_WARNING = (
    "bitcoind does not publish transactions over ZMQ, so a replacement cycling attack can steal an HTLC"
)
ZMQ_REMEDY = "set zmqpubrawtx in bitcoin.conf to the endpoint of zmqpubhashblock, and name it in bitcoind.zmq"
BLOCKS_ONLY = (
    "bitcoind runs with -blocksonly: it has no fee estimates, and shows a peer's commitment or preimage only once it "
    "is in a block"
)
RELAY_TRANSACTIONS = (
    "remove blocksonly from bitcoin.conf and restart bitcoind; claims and penalties go on meanwhile"
)
MIN_ZERO_FEE_VERSION = 29  # the first that relays ephemeral dust
UNKNOWN_VERSION = "bitcoind does not answer getnetworkinfo, so it may not relay zero-fee commitments"
UPGRADE_BITCOIND = f"use Bitcoin Core {MIN_ZERO_FEE_VERSION} or later, and allow getnetworkinfo"
LOCKED_WALLET = "it is locked: no channel can be opened; unlock it with `bitcoin-cli walletpassphrase`"

log = logs.get("chain_start")


class BitcoindStartupInfo(Struct, frozen=True):
    state: ChainState
    wallet_script: bytes  # receives closes; empty if the wallet gave none
    sees_mempool: bool  # bitcoind publishes each transaction over ZMQ
    is_blocks_only: bool = False
    zero_fee_problem: str = ""


def max_gap_s(config: BackendConfig) -> float | None:
    """The longest normal gap between blocks; None where blocks are mined on demand."""
    gap_s = config.bitcoind.max_block_gap_s
    return MAX_BLOCK_GAP_S if gap_s is None and config.network != "regtest" else gap_s


def tip_age_s(config: BackendConfig, found: BitcoindStartupInfo, now_s: float) -> float:
    """The tip's age at startup, from its timestamp; 0 on regtest, where blocks are mined on demand."""
    return 0.0 if config.network == "regtest" else now_s - found.state.time_s


async def is_blocks_only(client: ChainClient) -> bool | None:
    """Whether bitcoind runs with -blocksonly; None if the call fails, as under an rpcwhitelist."""
    try:
        return not await client.relays_transactions()
    except Refused as error:
        log.debug("not_seen", error=str(error))
        return None


async def check_blocks_only(client: ChainClient, *, before: bool) -> bool:
    """Check for -blocksonly, and log it once.

    It is an alarm and not a startup error, since a node that does not start defends no channel.
    """
    found = await is_blocks_only(client)
    if found and not before:
        log.error("bitcoind_blocks_only", why=BLOCKS_ONLY, remedy=RELAY_TRANSACTIONS)
    return before if found is None else found


async def zero_fee_problem(client: ChainClient, *, before: str = "") -> str:
    """Why bitcoind cannot broadcast zero-fee commitments; empty if it can, and `before` if the call fails."""
    try:
        return _too_old_for_zero_fee(await client.version())
    except Refused as error:
        log.debug("not_seen", error=str(error))
        return before


def _too_old_for_zero_fee(version: int) -> str:
    if version >= MIN_ZERO_FEE_VERSION:
        return ""
    return f"bitcoind is Bitcoin Core {version}, which does not relay zero-fee commitments"


async def bitcoind_problems(
    client: ChainClient, config: BackendConfig, *, has_channels: bool
) -> list[StartProblem]:
    """What keeps a backend from starting on this bitcoind now. It changes nothing, and does not wait.

    Raises Refused if bitcoind does not answer.
    """
    (genesis,) = await client.block_hashes([0])
    if genesis != CHAIN_HASHES[config.network]:
        actual = next((name for name, known in CHAIN_HASHES.items() if known == genesis), "another chain")
        text = f"network: is {config.network}, and bitcoind at {config.bitcoind.url} is on {actual}"
        return [StartProblem(text, "correct network, or bitcoind.url")]
    state = await client.state()
    problems = [_sync_problem(state, config), _pruning_problem(state, config)]
    # With channels it is an alarm instead, since they must be defended.
    if config.features.zero_fee_commitments and not has_channels:
        problems.append(await _version_problem(client))
    return [problem for problem in problems if problem is not None]


def _sync_problem(state: ChainState, config: BackendConfig) -> StartProblem | None:
    if state.headers - state.tip.height > MAX_BEHIND:
        return StartProblem(f"block {state.tip.height} of {state.headers}", "", is_passing=True)
    if state.headers == 0 and config.network != "regtest":
        return StartProblem("it has no headers yet", "if that lasts, check its peers", is_passing=True)
    if state.downloading and download_matters(max_gap_s(config)):
        return StartProblem(
            f"the last block that it knows, {state.tip.height}, is more than a day old",
            "where that is usual, set bitcoind.max_block_gap_s",
            is_passing=True,
        )
    return None


def _pruning_problem(state: ChainState, config: BackendConfig) -> StartProblem | None:
    if state.pruned_below is None or config.assume_channels_valid:
        return None
    gone = f"blocks below {state.pruned_below} are gone" if state.pruned_below else "older blocks will go"
    return StartProblem(
        f"bitcoind.url: this bitcoind is pruned, its {gone}, and public channels can't be looked up",
        "set prune=0 in bitcoin.conf and start it with -reindex, or set assume_channels_valid: true",
    )


async def _version_problem(client: ChainClient) -> StartProblem | None:
    try:
        why = _too_old_for_zero_fee(await client.version())
    except (BitcoindRpcError, CredentialsRefused):  # an rpcwhitelist; an outage is the caller's to retry
        why = UNKNOWN_VERSION
    remedy = f"{UPGRADE_BITCOIND}, or set it to false"
    return StartProblem(f"features.zero_fee_commitments: {why}", remedy) if why else None


class BitcoindStartupCheck:
    """Waits until bitcoind is reachable, on our network and synced, and checks its wallet."""

    def __init__(
        self,
        client: ChainClient,
        config: BackendConfig,
        waits: Callable[[str], None],
        has_channels: Callable[[], bool] = bool,
        *,
        needs_wallet: bool = True,
    ) -> None:
        """`waits` is called with the reason for waiting. `needs_wallet`: we use bitcoind's wallet."""
        self._needs_wallet = needs_wallet
        self._has_channels = has_channels
        self._client = client
        self._config = config
        self._waits = waits

    async def run(self) -> BitcoindStartupInfo:
        """Raises Misconfigured with the field and the remedy."""
        said, tries = "", 0
        while True:
            try:
                found = await self._ask()
            except CredentialsRefused as error:
                raise Misconfigured(f"bitcoind: {error}") from error
            except (ChainUnavailable, BitcoindRpcError) as error:
                why = f"waiting for bitcoind at {self._config.bitcoind.url}: {error}"
            else:
                if isinstance(found, BitcoindStartupInfo):
                    if tries:
                        log.info("bitcoind_is_there", height=found.state.tip.height)
                    self._waits("")
                    return found
                why = f"waiting for bitcoind to catch up: {found}"
            self._waits(why)
            if not said or tries % LOG_EVERY == 0:
                log.warning("waiting", why=why)
            said, tries = why, tries + 1
            await asyncio.sleep(RETRY_S)

    async def _ask(self) -> BitcoindStartupInfo | str:
        """The result of the checks, or a description of bitcoind's sync progress."""
        client, config = self._client, self._config
        problems = await bitcoind_problems(client, config, has_channels=self._has_channels())
        for problem in problems:
            if not problem.is_passing:
                raise Misconfigured(str(problem))
        if problems:
            return str(problems[0])
        state = await client.state()
        if state.pruned_below is not None:
            log.warning("bitcoind_is_pruned", below=state.pruned_below)
        blocks_only = await check_blocks_only(client, before=False)
        needs_zero_fee = config.features.zero_fee_commitments
        return BitcoindStartupInfo(
            state,
            await self._wallet_script(),
            await self._sees_mempool(),
            blocks_only,
            await zero_fee_problem(client, before=UNKNOWN_VERSION) if needs_zero_fee else "",
        )

    async def _sees_mempool(self) -> bool:
        """Whether ZMQ publishes transactions. Regtest does not need it."""
        endpoint = self._config.bitcoind.zmq
        if self._config.network == "regtest" or not self._client.is_trusted:  # a fallback has its own alarm
            return True
        try:
            sees = bool(endpoint) and "pubrawtx" in await self._client.notices(endpoint)
        except Refused as error:  # an rpcwhitelist that lacks it looks like wrong credentials
            if not (isinstance(error, BitcoindRpcError) and error.code == NO_SUCH_METHOD):
                log.warning("notices_unknown", error=str(error))
                return True
            sees = False  # it was built without ZMQ
        if not sees:
            log.warning("mempool_unseen", why=NO_ZMQ_WARNING, remedy=ZMQ_REMEDY)
        return sees

    async def _wallet_script(self) -> bytes:
        """A new script from bitcoind's wallet, which proves that it is loaded.

        A locked wallet is enough for existing channels.
        """
        if not self._needs_wallet or (self._has_channels() and not self._client.is_trusted):
            return b""  # the wallet's bitcoind may be away, and a fallback can defend the channels
        name, wallet = self._config.bitcoind.wallet, wallet_of(self._client)
        try:
            if await wallet.is_wallet_locked():
                log.warning("wallet", name=name, why=LOCKED_WALLET)
            return await wallet.new_script()
        except BitcoindRpcError as error:
            if self._has_channels():  # they must be defended anyway; an alarm names the remedy
                return b""
            remedy = f"`bitcoin-cli createwallet {name}`"
            if error.code == WHICH_WALLET:
                loaded = ", ".join(each or '""' for each in sorted(await wallet.wallets()))
                remedy = (
                    f"loaded are {loaded}: name one, or make another with `bitcoin-cli createwallet NAME`"
                )
            elif error.code != NO_SUCH_WALLET:
                remedy = "it must have private keys, and be unlocked"
            raise Misconfigured(f'bitcoind.wallet: "{name}": {error}; {remedy}') from error
