"""Keeps the embedded chain in a directory, so that it survives a restart or a kill.

`blocks.jsonl` is a log of blocks and tips. `state.json` has the rest: mempool, fees and wallets. Both hold results,
not RPC calls, so they do not depend on how a release selects coins or builds blocks.
"""

from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec import Struct

from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.chain.fee_market import MarketFeerates
from lnsim.chain.model import BlockAdded, Event, Outpoint, TipChanged, ValidationRejected
from lnsim.chain.wallet import EmbeddedWallet
from node.bitcoin.block import HEADER_SIZE, parse_block, parse_transaction
from node.crypto.hashes import hash256
from node.errors import MalformedMessage, Refused
from node.runtime import portable
from node.runtime.private_files import write_private

BLOCKS, STATE = "blocks.jsonl", "state.json"


class _BlockLogEntry(Struct, frozen=True, omit_defaults=True):
    block: bytes = b""
    tip: bytes = b""


class _StoredWallet(Struct, frozen=True):
    name: str
    used_keys: list[tuple[str, int, int]]  # address type, branch, count
    is_loaded: bool
    has_keys: bool
    private_keys_enabled: bool
    passphrase: str | None
    locked: list[Outpoint]  # persistently
    unconfirmed: list[bytes]
    abandoned: list[bytes]


class _StoredState(Struct, frozen=True):
    wallets: list[_StoredWallet]
    mempool: list[bytes]
    invalid_blocks: list[bytes]
    fees: MarketFeerates


class ChainStorage:
    """`open` it on a chain without blocks, and `save` before each answer."""

    def __init__(self, directory: Path, node: EmbeddedBitcoind) -> None:
        self._directory = directory
        self._node = node
        self._logged: set[bytes] = set()
        self._saved: _StoredState | None = None
        self._is_synced = True

    def open(self, first_blocks: int) -> None:
        """Load what is stored, or else mine `first_blocks`. Raises Refused for damaged files."""
        self._directory.mkdir(parents=True, exist_ok=True)
        is_new = not (self._directory / STATE).exists()
        if not is_new:
            try:
                self._load()
            except (OSError, KeyError, msgspec.MsgspecError, MalformedMessage, ValidationRejected) as error:
                raise Refused(
                    f"{self._directory}: the chain is damaged ({error}); restore a snapshot"
                ) from error
        self._log = (self._directory / BLOCKS).open("wb" if is_new else "ab", buffering=0)
        self._node.chain.subscribe(self._append)
        if is_new:
            self._node.chain.bootstrap(self._node.miner_script, first_blocks)
        self.save()

    def save(self) -> None:
        if not self._is_synced:
            portable.sync(self._log.fileno())
            self._is_synced = True
        chain = self._node.chain
        state = _StoredState(
            [self._stored(wallet) for wallet in self._node.wallets.known.values()],
            [entry.tx.raw for entry in chain.mempool],
            sorted(chain.ledger.invalid),
            chain.lasting_fees,
        )
        if state != self._saved:
            write_private(self._directory / STATE, msgspec.json.encode(state))
            self._saved = state

    def close(self) -> None:
        self._log.close()

    def _append(self, event: Event) -> None:
        match event:
            case BlockAdded(block) if block.hash not in self._logged:
                self._logged.add(block.hash)
                entry = _BlockLogEntry(block=block.raw)
            case TipChanged(block):
                entry = _BlockLogEntry(tip=block.hash)
            case _:
                return
        self._log.write(msgspec.json.encode(entry) + b"\n")
        self._is_synced = False

    def _stored(self, wallet: EmbeddedWallet) -> _StoredWallet:
        confirmed = self._node.chain.ledger.index
        return _StoredWallet(
            name=wallet.name,
            used_keys=[(kind, int(branch), count) for (kind, branch), count in wallet.keys.used.items()],
            is_loaded=wallet.name in self._node.wallets.loaded,
            has_keys=wallet.has_keys,
            private_keys_enabled=wallet.private_keys_enabled,
            passphrase=wallet.passphrase,
            locked=sorted(wallet.persistent_locks),
            unconfirmed=[
                known.tx.raw for txid, known in wallet.transactions.items() if txid not in confirmed
            ],
            abandoned=sorted(wallet.history.abandoned),
        )

    def _load(self) -> None:
        chain, wallets = self._node.chain, self._node.wallets
        state = msgspec.json.decode((self._directory / STATE).read_bytes(), type=_StoredState)
        for stored in state.wallets:
            wallet = wallets.known.get(stored.name) or wallets.create(stored.name)
            for kind, branch, count in stored.used_keys:
                while wallet.keys.used[kind, branch] < count:
                    wallet.keys.new_script(change=bool(branch), kind=kind)
        self._replay()
        chain.ledger.invalid |= set(state.invalid_blocks)
        self._refill(state.mempool)
        chain.block_min_sat_per_kvb = state.fees.block_min
        chain.mempool.min_sat_per_kvb = state.fees.mempool_min
        chain.fee_estimates = dict(state.fees.estimates)
        for stored in state.wallets:
            self._restore(wallets.known[stored.name], stored)

    def _replay(self) -> None:
        chain, path = self._node.chain, self._directory / BLOCKS
        data = path.read_bytes()
        whole = data[: data.rfind(b"\n") + 1]  # a kill may have cut the last line
        with path.open("r+b") as file:
            file.truncate(len(whole))
        entries = msgspec.json.Decoder(_BlockLogEntry).decode_lines(whole)
        blocks = {hash256(entry.block[:HEADER_SIZE]): entry.block for entry in entries if entry.block}
        self._logged = set(blocks)
        cursor = next((entry.tip for entry in reversed(entries) if entry.tip), chain.tip.hash)
        active = []
        while cursor != chain.tip.hash:
            active.append(blocks.pop(cursor))
            cursor = active[-1][4:36]
        now = chain.now
        for raw in reversed(active):
            chain.now = parse_block(raw).time_s.__float__  # the wallets' time of each transaction
            chain.submit_block(raw)
        chain.now = now
        for raw in blocks.values():  # a node that missed a reorg asks for these
            chain.ledger.add_stale(raw)

    def _refill(self, raws: list[bytes]) -> None:
        """A parent that pays too little by itself enters with its child, as it did before."""
        chain, waiting = self._node.chain, dict[bytes, bytes]()
        for raw in raws:
            tx = parse_transaction(raw)
            parents = [waiting[txid] for txid in {spent.txid for spent in tx.inputs} & waiting.keys()]
            with suppress(ValidationRejected):
                if parents:
                    chain.submit_package([*parents, raw])
                else:
                    chain.submit(raw)
            waiting[tx.txid] = raw
            waiting = {txid: left for txid, left in waiting.items() if chain.transaction(txid) is None}

    def _restore(self, wallet: EmbeddedWallet, stored: _StoredWallet) -> None:
        chain = self._node.chain
        for raw in stored.unconfirmed:
            wallet.see(parse_transaction(raw))
        for txid, known in wallet.transactions.items() if stored.unconfirmed else ():
            if place := chain.ledger.index.get(txid):
                wallet.history.mark_conflicts(known.tx, place[0])
        wallet.history.abandoned |= set(stored.abandoned)
        wallet.has_keys, wallet.private_keys_enabled = stored.has_keys, stored.private_keys_enabled
        wallet.passphrase = stored.passphrase
        wallet.persistent_locks, wallet.locked = set(stored.locked), set(stored.locked)
        if not stored.is_loaded:
            self._node.wallets.unload(wallet.name)
