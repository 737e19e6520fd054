"""API schema: the on-chain wallet's balance, addresses, UTXOs, rescan and migration."""

from typing import Literal, TypedDict

from node.schema.call import Empty, Permission, call

AddressType = Literal["bech32", "bech32m", "p2sh-segwit"]


class WalletBalance(TypedDict):
    """The on-chain balance. `kept_for_closes_sat` is the anchor reserve."""

    confirmed_sat: int
    unconfirmed_sat: int
    kept_for_closes_sat: int
    free_sat: int
    immature_sat: int


class NewAddress(TypedDict):
    """An address of the wallet."""

    address: str


class AddressInfo(TypedDict):
    """An address of the wallet, and what it holds."""

    address: str
    change: bool
    sat: int


class AccountInfo(TypedDict):
    """The extended public key of one address type, and the counts of keys handed out."""

    address_type: AddressType
    xpub: str
    fingerprint: str
    path: str
    receive_keys: int
    change_keys: int


class DescriptorInfo(TypedDict):
    """A public output descriptor (BIP 380)."""

    descriptor: str
    change: bool
    next_index: int


class Descriptors(TypedDict):
    """The wallet's descriptors, and a time before its first transaction."""

    descriptors: list[DescriptorInfo]
    birthday_s: int


class LeaseInfo(TypedDict):
    """The lease of a UTXO."""

    holder: str
    until_s: int


class CoinInfo(TypedDict):
    """A UTXO of the wallet."""

    txid: str
    output: int
    address: str
    script: str
    sat: int
    confirmations: int
    lease: LeaseInfo | None
    label: str


class LeaseResult(TypedDict):
    """When a new lease ends."""

    until_s: int


class RescanProgress(TypedDict):
    """A rescan that is under way."""

    from_height: int
    height: int
    to_height: int
    percent: int
    uses_filters: bool
    failure: str


class MigrationInfo(TypedDict):
    """A migration from bitcoind's wallet to the built-in one."""

    state: str
    txids: list[str]
    left_sat: int
    needed_by: list[str]
    failure: str


class WalletStatusInfo(TypedDict):
    """The wallet in use: `kind` is builtin or bitcoind."""

    kind: Literal["builtin", "bitcoind"]
    name: str
    birthday_height: int | None
    rescan: RescanProgress | None
    unread_height: int | None
    address_gap: int | None
    reserve_utxos: int | None
    wanted_reserve_utxos: int
    migration: MigrationInfo | None


class WalletCalls:
    """Wallet."""

    @call(Permission.READ)
    def wallet(self) -> WalletBalance:
        """Return the on-chain balance. `free_sat` excludes the anchor reserve, dust and channels being opened."""

    @call(Permission.ADMIN)
    def newaddress(
        self, *, address_type: AddressType = "bech32", change: bool = False, unused: bool = False
    ) -> NewAddress:
        """Return a new address of the wallet; `bech32m` is Taproot.

        With `unused`, the same address is returned until a transaction pays it or the backend restarts.
        """

    @call(Permission.READ)
    def addresses(self) -> list[AddressInfo]:
        """List the receive addresses that the wallet has handed out, and the change addresses that hold funds."""

    @call(Permission.ADMIN)
    def accounts(self) -> list[AccountInfo]:
        """List the wallet's extended public keys, one for each address type."""

    @call(Permission.ADMIN)
    def descriptors(self) -> Descriptors:
        """Return the wallet's public output descriptors (BIP 380), and a time before its first transaction."""

    @call(Permission.READ)
    def coins(self) -> list[CoinInfo]:
        """List the wallet's spendable UTXOs, including unconfirmed and leased ones, with their transactions' labels."""

    @call(Permission.ADMIN)
    def lease(self, *, coin: str, holder: str, for_s: int = 600) -> LeaseResult:
        """Keep a UTXO (TXID:OUTPUT) out of opens and withdrawals. Only the same `holder` can renew or release it.

        A fee bump for a force close may still spend it.
        """

    @call(Permission.ADMIN)
    def release(self, *, coin: str, holder: str) -> Empty:
        """End the lease of a UTXO."""

    @call(Permission.READ)
    def walletstatus(self) -> WalletStatusInfo:
        """Return which wallet is in use (`builtin` or `bitcoind`), and how far a rescan or a migration has come.

        `address_gap` counts unpaid addresses in a row; above 20, other wallets need a higher gap limit to find all coins.
        Coins may be missing from `unread_height` on, where a rescan passed blocks over.
        """

    @call(Permission.ADMIN)
    def rescan(self, *, from_height: int | None = None) -> Empty:
        """Begin to search the chain for the built-in wallet's transactions, by default from its birthday.

        It uses block filters where bitcoind has them, and resumes after a restart. `walletstatus` shows the progress.
        """

    @call(Permission.ADMIN)
    def migratewallet(self, *, feerate_per_kw: int | None = None) -> MigrationInfo | Empty:
        """Begin to move the node and all coins of bitcoind's wallet to the built-in wallet. Channels stay open.

        It goes on by itself, also after a restart. The `state` is `funding_reserve` until an anchor reserve has confirmed in
        the built-in wallet, `sweeping` while the rest is on its way, and then `watching`: later payments to bitcoind's
        wallet are swept until `finishmigration`. `needed_by` says what may still pay it.
        """

    @call(Permission.ADMIN)
    def finishmigration(self) -> Empty:
        """Stop sweeping bitcoind's wallet. Refused while that is loaded and a channel or a transaction needs it."""
