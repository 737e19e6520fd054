"""Selects the built-in wallet or bitcoind's. The choice is stored, so no file edit can hide the funds."""

import asyncio
from collections.abc import Callable
from typing import Literal

from msgspec import msgpack
from msgspec.structs import replace

from node.backend.chain.bitcoind.bitcoind_wallet import names_wallet, wallet_of
from node.backend.chain.bitcoind.chain_client import BlockId, ChainClient
from node.backend.chain.wallet import stored
from node.backend.chain.wallet.birthday import height_before
from node.backend.chain.wallet.builtin import BuiltinWallet
from node.backend.chain.wallet.interface import OnChainWallet
from node.backend.chain.wallet.stored import WalletScanState
from node.backend.chain.watch import recent_blocks
from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import META, Parameters
from node.bitcoin.block import Block, ChainTransaction
from node.config.model import BackendConfig
from node.errors import Misconfigured
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.wallet.keys import Keychain
from node.wallet.tracker import TrackedTx

WalletType = Literal["builtin", "bitcoind"]

KEY = "wallet_kind"
MOVED = b"moved"  # the built-in wallet, after a migration from bitcoind's
NEW_SEED_KEY = "new_seed"  # the id of a node whose seed a backend has made: it has no coins from before
# On bitcoind's wallet: a height above which the node may have had the built-in one, unknown to this database.
FORGOTTEN_KEY = "wallet_forgotten"
# No seed of ours has coins below: the built-in wallet is younger than these blocks.
EARLIEST_HEIGHTS = {"mainnet": 900_000, "testnet": 4_000_000, "testnet4": 80_000, "signet": 0, "regtest": 0}
DEFAULT_WALLET_REMEDY = (
    "if this node used bitcoind's default wallet, as 0.2.0 did, its coins are still there: send them to `lnnode address` "
    "with bitcoin-cli, or recover again with `wallet.kind: bitcoind` (docs/operate/backup-recovery.md)"
)

log = logs.get("wallet")


def stored_kind(store: Store) -> WalletType | None:
    return kind_in(store.meta(KEY), has_node=store.meta("node_id") is not None)


def kind_in(row: bytes | None, *, has_node: bool) -> WalletType | None:
    """The stored wallet type; None in a new database.

    Releases before 0.3.0 stored none, and used bitcoind's.
    """
    if row is None:
        return "bitcoind" if has_node else None
    return "bitcoind" if row == b"bitcoind" else "builtin"


def kind_of(config: BackendConfig, stored_as: WalletType | None, *, is_named: bool = False) -> WalletType:
    """The wallet type to use. `is_named`: the chain client was made for one of bitcoind's wallets."""
    if stored_as is not None:
        return stored_as
    if config.wallet.kind:
        return "builtin" if config.wallet.kind == "builtin" else "bitcoind"
    return "bitcoind" if config.bitcoind.wallet or is_named else "builtin"


def note_new_seed(store: Store, node_id: bytes) -> None:
    """Record at once that the seed is new: the first start may fail before a birthday height is known."""
    store.commit([(META.put, [(NEW_SEED_KEY, node_id)])])


class WalletSelector:
    """Holds the wallets. `current` may change at run time, so callers must not keep it across an await."""

    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        config: BackendConfig,
        client: ChainClient,
        store: Store,
        seed: bytes,
        reserve_sat: Callable[[], int],
        *,
        is_new_seed: bool,
    ) -> None:
        """Raises Misconfigured where the configuration names another wallet than the database."""
        self._runtime = runtime
        self._journal = journal
        self._config = config
        self._client = client
        self._seed = seed
        self.network = config.network
        self.bitcoind = wallet_of(client)
        self.builtin: BuiltinWallet | None = None
        self._task: asyncio.Task[None] | None = None
        self._reserve_sat = reserve_sat
        self.kind = kind_of(config, stored_kind(store), is_named=names_wallet(client))
        self.was_moved = store.meta(KEY) == MOVED
        self.is_moving = False  # a migration has begun, and is not finished
        if config.wallet.kind not in ("", self.kind):
            self._handle_contradicting_setting()
        self._is_new_seed = is_new_seed
        self._birthday_height = config.wallet.birthday_height
        self._forgotten_height: int | None = None

    def _handle_contradicting_setting(self) -> None:
        if self.was_moved:  # a node that does not start defends no channel
            log.warning("wallet_kind_outdated", remedy="remove wallet.kind from the configuration")
            return
        remedy = "; `lnnode migrate-wallet` moves its funds" if self.kind == "bitcoind" else ""
        remedy = remedy or ", and an empty bitcoind.wallet, which implies it"
        raise Misconfigured(
            f"wallet.kind: is {self._config.wallet.kind}, and the database says that this node's wallet is "
            f"{self.kind}; remove the setting{remedy}"
        )

    @property
    def current(self) -> OnChainWallet:
        if self.kind == "bitcoind":
            return self.bitcoind
        assert self.builtin is not None, "the backend has started"
        return self.builtin

    @property
    def all(self) -> list[OnChainWallet]:
        """The wallets whose UTXOs can pay for a force close: both during a migration."""
        if self.builtin is None:
            return [self.bitcoind]
        return [self.builtin, self.bitcoind] if self.kind == "bitcoind" or self.is_moving else [self.builtin]

    @property
    def name(self) -> str:
        """The wallet's name, for display and in the record of UTXO locks."""
        return self._config.bitcoind.wallet if self.kind == "bitcoind" else "built-in"

    async def find_birthday(self, tip: BlockId) -> None:
        """Turn `wallet.birthday_s` into a height, before a wallet is created. Raises Refused."""
        if self._birthday_height is None and (birthday_s := self._config.wallet.birthday_s) is not None:
            self._birthday_height = await height_before(self._client, birthday_s, tip.height)

    def create(self, store: Store, tip: BlockId, node_id: bytes) -> None:
        """Store a new database's wallet type before its node id, which alone implies bitcoind's wallet."""
        if stored_kind(store) is not None:
            return
        rows: list[Parameters] = [(KEY, self.kind.encode())]
        if self.kind == "builtin":
            state = self._first_state(tip, is_new_seed=store.meta(NEW_SEED_KEY) == node_id)
            rows.append((stored.KEY, msgpack.encode(state)))
            if state.is_restoring and not self._config.wallet.kind and self._birthday_height is None:
                log.warning("wallet_assumed", remedy=DEFAULT_WALLET_REMEDY)
        elif not self._is_new_seed:
            rows.append((FORGOTTEN_KEY, msgpack.encode(0)))
        store.commit([(META.delete, [(NEW_SEED_KEY,)]), (META.put, rows)])
        log.info("wallet_created", kind=self.kind)

    def _first_state(self, tip: BlockId, *, is_new_seed: bool) -> WalletScanState:
        if is_new_seed:
            return WalletScanState(birthday_height=tip.height, tip=tip)
        earliest = max(EARLIEST_HEIGHTS[self._config.network], min(self._forgotten_height or 0, tip.height))
        height = self._birthday_height
        if height is None:
            height = earliest if earliest <= tip.height else 0
        elif not 0 <= height <= tip.height + 1:
            raise Misconfigured(
                f"wallet.birthday_height: {height} is out of range; use 0 to {tip.height}, the tip of the chain"
            )
        return WalletScanState(
            birthday_height=height,
            tip=tip,
            is_wide=True,
            is_restoring=True,
            rescan_from=height,
            rescan_next=height,
        )

    def load(self, store: Store, tip: BlockId, *, is_older: bool) -> None:
        """`is_older`: the database is a copy, and does not know the addresses handed out since."""
        if (state := stored.stored_state(store)) is None:
            if (row := store.meta(FORGOTTEN_KEY)) is not None:
                self._forgotten_height = msgpack.decode(row, type=int)
            elif is_older:
                self._forgotten_height = max(
                    0, (recent_blocks.load(store).height or 0) - recent_blocks.MAX_TRAIL
                )
                store.commit([(META.put, [(FORGOTTEN_KEY, msgpack.encode(self._forgotten_height))])])
            return
        if is_older:
            state = replace(state, is_wide=True, is_restoring=True)
            store.commit([(META.put, [(stored.KEY, msgpack.encode(state))])])
        self._open(state, stored.stored_transactions(store)).scanner.started_at(tip)

    def distrust(self) -> None:
        """Handle the discovery, at run time, that the database is stale."""
        if self.builtin is not None:
            self.builtin.scanner.distrust()
        elif self._forgotten_height is None:
            self._forgotten_height = 0
            self._journal.write(META.put, FORGOTTEN_KEY, msgpack.encode(0))

    def _open(self, state: WalletScanState, known: list[TrackedTx]) -> BuiltinWallet:
        keys = Keychain(self._seed, self._config.network)
        self.builtin = BuiltinWallet(
            self._runtime, self._journal, self._client, keys, state, known, self._reserve_sat
        )
        return self.builtin

    def start(self) -> None:
        if self.builtin is not None:
            self._task = self._runtime.spawn(self.builtin.run(), "builtin wallet")

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def prepare_builtin(self) -> BuiltinWallet:
        """The built-in wallet, beside bitcoind's until the node moves to it. Raises Refused."""
        if self.builtin is None:
            tip = await self._client.best_block()
            await self.find_birthday(tip)
            if self.builtin is None:
                is_unused = self._birthday_height is None and self._forgotten_height is None
                state = self._first_state(tip, is_new_seed=is_unused)
                stored.write_state(self._journal, state)
                opened = self._open(state, [])
                self.start()
                return opened
        return self.builtin

    def switch(self) -> None:
        """Make the built-in wallet current. Call `prepare_builtin` first, and wait for the journal after."""
        assert self.builtin is not None
        self.kind, self.was_moved = "builtin", True
        self._journal.write(META.put, KEY, MOVED)
        log.info("wallet_switched")

    # events for the built-in wallet

    def block(self, block: Block) -> None:
        if self.builtin is not None:
            self.builtin.sync.block(block)

    def transaction(self, tx: ChainTransaction) -> None:
        if self.builtin is not None:
            self.builtin.sync.transaction(tx)

    def published(self, tx: bytes, *, is_funding: bool) -> None:
        if self.builtin is not None:
            self.builtin.published(tx, is_funding=is_funding)

    def rejected(self, txid: bytes) -> None:
        if self.builtin is not None:
            self.builtin.sync.on_way.discard(txid)

    def dropped(self, txid: bytes) -> None:
        if self.builtin is not None:
            self.builtin.dropped(txid)
