"""Issues the wallet's receive and change addresses within the gap limit, and lists those to watch.

Another wallet that is given the recovery words stops looking after a run of unpaid addresses, its gap limit. The node
takes change and sweep addresses for many transactions that never confirm, so those stay within a window above the last
one that a block has paid. Receive addresses are never handed out twice, since users tell payers apart by them.
"""

from collections.abc import Iterator, Sequence

from node.errors import ErrorCode, Refused
from node.wallet.keys import BRANCHES, AddressBranch, Keychain, KeyPath, KeyType

GAP_LIMIT = 20  # BIP 44
CHANGE_WINDOW = 10  # Electrum's gap limit for change
MAX_GAP = 1_000  # unpaid receive addresses in a row; Bitcoin Core and our own recovery look that far
SKIPPED_AFTER_RESTORE = 10  # receive addresses that may have been handed out, and not paid yet
SPARE_AFTER_RESTORE = 5


class AddressPool:
    """The issued and watched addresses. Each count is per branch: one above the highest such index."""

    def __init__(self, keys: Keychain, issued: Sequence[int] = (), *, is_wide: bool = False) -> None:
        """`issued` is in the order of BRANCHES. `is_wide`: more addresses may have been issued."""
        self.keys = keys
        self.paths: dict[bytes, KeyPath] = {}  # by script: all that are watched
        self.is_wide = is_wide
        self._issued = dict(zip(BRANCHES, issued or [0] * len(BRANCHES), strict=True))
        self._confirmed = dict.fromkeys(BRANCHES, 0)
        self._scripts: dict[AddressBranch, list[bytes]] = {branch: [] for branch in BRANCHES}
        self._paid: dict[bytes, int] = {}  # by script: the lowest block that pays it, or 0
        self._turn = 0  # in a change window that is used up
        for branch in BRANCHES:
            self._watch(branch)

    @property
    def issued(self) -> tuple[int, ...]:
        return tuple(self._issued.values())

    def next_index(self, branch: AddressBranch) -> int:
        return self._issued[branch]

    def gap(self, address_type: KeyType) -> int:
        """Receive addresses handed out since the last that a block has paid."""
        branch = AddressBranch(address_type, False)
        return self._issued[branch] - self._confirmed[branch]

    def received(self) -> Iterator[tuple[bytes, bool]]:
        """The receive scripts handed out, and whether a transaction has paid each."""
        for branch in BRANCHES:
            if not branch.is_change:
                yield from (
                    (each, each in self._paid) for each in self._scripts[branch][: self._issued[branch]]
                )

    def receive(self, address_type: KeyType) -> KeyPath:
        """Issue a new receive path. Raises Refused at MAX_GAP."""
        if self.gap(address_type) >= MAX_GAP:
            raise Refused(
                f"{MAX_GAP} addresses in a row are unpaid, and a recovery would not find coins beyond them; "
                "have one of them paid, or ask for an `unused` address",
                error_code=ErrorCode.LIMIT_REACHED,
            )
        return self._issue(AddressBranch(address_type, False))

    def change(self, address_type: KeyType = "bech32") -> KeyPath:
        """A new change path. Once the window is used up, reuse one of it, preferably unpaid."""
        branch = AddressBranch(address_type, True)
        first = self._confirmed[branch]
        if self._issued[branch] < first + CHANGE_WINDOW:
            return self._issue(branch)
        window = range(first, first + CHANGE_WINDOW)
        choice = [n for n in window if self._scripts[branch][n] not in self._paid] or window
        self._turn += 1
        return KeyPath(*branch, choice[self._turn % len(choice)])

    def paid(self, script: bytes, height: int = 0) -> None:
        path = self.paths[script]
        branch, count = path.branch, path.number + 1
        first = self._paid.get(script, 0)
        self._paid[script] = min(first or height, height or first)
        if height and count > self._confirmed[branch]:
            self._confirmed[branch] = count
        if count > self._issued[branch]:
            self._issued[branch] = count
            self._watch(branch)

    def disconnect(self, script: bytes, height: int) -> None:
        """A reorg down to this height has removed a payment to the script."""
        if self._paid.get(script, 0) > height:
            self._paid[script], branch = 0, self.paths[script].branch
            while (count := self._confirmed[branch]) and not self._paid.get(self._scripts[branch][count - 1]):
                self._confirmed[branch] -= 1

    def widen_lookahead(self) -> None:
        self.is_wide = True
        for branch in BRANCHES:
            self._watch(branch)

    def skip_lost(self) -> None:
        """After a restore, skip addresses that may have been issued, staying within the gap limit."""
        for branch, issued in self._issued.items():
            if issued and not branch.is_change:
                is_beyond = self.gap(branch.address_type) >= GAP_LIMIT
                most = self._confirmed[branch] + (MAX_GAP if is_beyond else GAP_LIMIT) - SPARE_AFTER_RESTORE
                self._issued[branch] = max(issued, min(issued + SKIPPED_AFTER_RESTORE, most))
                self._watch(branch)

    def _issue(self, branch: AddressBranch) -> KeyPath:
        self._issued[branch] += 1
        self._watch(branch)
        return KeyPath(*branch, self._issued[branch] - 1)

    def _watch(self, branch: AddressBranch) -> None:
        scripts = self._scripts[branch]
        # change too: a scan that leaves out early blocks does not see what led up to a high index
        ahead = MAX_GAP if self.is_wide and branch != AddressBranch("bech32m", True) else GAP_LIMIT
        for number in range(len(scripts), self._issued[branch] + ahead):
            path = KeyPath(*branch, number)
            scripts.append(self.keys.script(path))
            self.paths[scripts[-1]] = path
