"""The bitcoind of the node under test, as its own line to the shared chain: it fails calls, restarts, loses its wallet."""

import random
import re
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import contextmanager

import msgspec

from lnsim.chain.embedded import EmbeddedNode
from lnsim.chain.rpc import answer
from lnsim.chain.rpc.errors import MISC, WALLET_NOT_FOUND
from lnsim.chain.wallet import Wallet

METHOD = re.compile(rb'"method": ?"(\w+)"')
NO_WALLET = "\0"  # a name that no wallet has
WORK_QUEUE_FULL = 503
PASSPHRASE = "lnsim"  # noqa: S105 - of a simulated wallet


class FaultyBitcoind:
    """Mutable. Faults may overlap: each lasts until the last of its kind ends."""

    def __init__(self, node: EmbeddedNode, wallet: str, chance: random.Random) -> None:
        self.failures = 0  # calls that a fault has failed
        self._node = node
        self._wallet = wallet
        self._chance = chance
        self._errors: list[tuple[float, Collection[str]]] = []
        self._active: Counter[str] = Counter()

    @property
    def is_down(self) -> bool:
        return self._active["down"] > 0

    @property
    def _is_faulty(self) -> bool:
        return bool(self._errors) or self._active.total() > 0

    @contextmanager
    def rpc_errors(self, share: float, methods: Collection[str]) -> Iterator[None]:
        self._errors.append((share, methods))
        try:
            yield
        finally:
            self._errors.remove((share, methods))

    @contextmanager
    def down(self) -> Iterator[None]:
        """The mempool is the network's, and stays."""
        self._unload()
        with self._while("down"):
            yield

    @contextmanager
    def wallet_fault(self, how: str) -> Iterator[None]:
        wallet = self.load_wallet()
        if how == "locked":
            wallet.passphrase = PASSPHRASE
        else:
            self._unload()
        try:
            with self._while(how):
                yield
        finally:
            if not self._active["locked"]:
                wallet.passphrase = None

    def load_wallet(self) -> Wallet:
        wallets = self._node.wallets
        return wallets.loaded.get(self._wallet) or wallets.load(self._wallet)

    def answer(self, body: bytes, wallet: str | None) -> tuple[int, bytes]:
        """As `lnsim.chain.rpc.answer`. Raises ConnectionError."""
        if not self._is_faulty:
            return answer(body, self._node.session(wallet))
        if self.is_down:
            self.failures += 1
            raise ConnectionRefusedError("connection refused")
        methods = {name.decode() for name in METHOD.findall(body)}
        if self._active["missing"]:
            if "loadwallet" in methods:
                self.failures += 1
                return _error(body, WALLET_NOT_FOUND, "Wallet file verification failed. Path does not exist.")
            wallet = NO_WALLET
        shares = [share for share, only in self._errors if not only or methods.intersection(only)]
        if self._chance.random() >= max(shares, default=0.0):
            return answer(body, self._node.session(wallet))
        self.failures += 1
        match self._chance.choice(("error", "error", "busy", "unanswered")):
            case "error":
                return _error(body, MISC, "injected by lnsim")
            case "busy":
                return WORK_QUEUE_FULL, b"Work queue depth exceeded"
            case _:
                answer(body, self._node.session(wallet))
                raise ConnectionResetError("connection reset")

    def _unload(self) -> None:
        if self._wallet in self._node.wallets.loaded:
            self._node.wallets.unload(self._wallet)

    @contextmanager
    def _while(self, fault: str) -> Iterator[None]:
        self._active[fault] += 1
        try:
            yield
        finally:
            self._active[fault] -= 1


def _error(body: bytes, code: int, message: str) -> tuple[int, bytes]:
    """For the call, or for each call of a batch."""
    request = msgspec.json.decode(body)
    failure = {"result": None, "error": {"code": code, "message": message}}
    if isinstance(request, list):
        return 200, msgspec.json.encode([failure | {"id": each["id"]} for each in request])
    return 500, msgspec.json.encode(failure | {"id": request["id"]})
