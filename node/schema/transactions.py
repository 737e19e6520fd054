"""API schema: sending, fee-bumping and listing on-chain transactions."""

from collections.abc import Sequence
from typing import TypedDict

from node.schema.call import Empty, Permission, call


class FeerateEstimate(TypedDict):
    """A feerate estimate, and the minimum relay feerate."""

    feerate_per_kw: int
    least_per_kw: int


class SentTransaction(TypedDict):
    """A transaction that was broadcast."""

    txid: str


class SentWithFee(SentTransaction):
    """A transaction that was broadcast, and its fee."""

    fee_sat: int


class WithdrawalQuote(TypedDict):
    """The fee and the inputs that a withdrawal would have."""

    fee_sat: int
    feerate_per_kw: int
    coins: list[str]


class FundedPsbt(TypedDict):
    """An unsigned PSBT in base64, whose inputs are leased until `until_s`."""

    psbt: str
    change_indexes: list[int]
    fee_sat: int
    until_s: int


class SignedPsbt(TypedDict):
    """A PSBT in base64, with the indexes of the inputs that the wallet has signed."""

    psbt: str
    signed_inputs: list[int]


class TransactionInfo(TypedDict):
    """A transaction of the wallet. `sat` is negative for a spend."""

    txid: str
    sat: int
    fee_sat: int
    addresses: list[str]
    time_s: int
    confirmations: int
    block_height: int | None
    block_hash: str | None
    replaced: bool
    label: str


class InputInfo(TypedDict):
    """An input of a transaction. `sat` is known only of the wallet's own."""

    outpoint: str
    ours: bool
    sat: int | None


class OutputInfo(TypedDict):
    """An output of a transaction."""

    address: str | None
    script: str
    sat: int
    ours: bool


class TransactionDetails(TypedDict):
    """A transaction of the wallet, raw and decoded."""

    txid: str
    tx: str
    inputs: list[InputInfo]
    outputs: list[OutputInfo]


class TransactionCalls:
    """On-chain transactions."""

    @call(Permission.READ)
    def feerate(self, *, blocks: int = 6) -> FeerateEstimate:
        """Return bitcoind's feerate estimate for confirmation within `blocks`, and the minimum relay feerate."""

    @call(Permission.ADMIN)
    def withdraw(
        self,
        address: str,
        amount_sat: int | None = None,
        *,
        feerate_per_kw: int | None = None,
        coins: Sequence[str] | None = None,
        key: str = "",
        min_confirmations: int = 0,
        label: str = "",
    ) -> SentTransaction:
        """Send on-chain funds to an address, keeping the anchor reserve. Without `amount_sat`, send all the rest.

        `coins` restricts the inputs to these UTXOs (TXID:OUTPUT), and `min_confirmations` to confirmed ones. `key` is an
        idempotency key.
        """

    @call(Permission.ADMIN)
    def withdrawmany(
        self,
        *,
        outputs: dict[str, int],
        feerate_per_kw: int | None = None,
        coins: Sequence[str] | None = None,
        key: str = "",
        min_confirmations: int = 0,
        label: str = "",
    ) -> SentTransaction:
        """Pay several addresses with one transaction. `outputs` maps each to its sat; the rest is as for `withdraw`."""

    @call(Permission.ADMIN)
    def withdrawfee(
        self,
        *,
        outputs: dict[str, int],
        feerate_per_kw: int | None = None,
        coins: Sequence[str] | None = None,
        min_confirmations: int = 0,
    ) -> WithdrawalQuote:
        """Return the fee and the inputs that `withdrawmany` would use now. Nothing is signed or sent."""

    @call(Permission.ADMIN)
    def cpfp(self, *, coin: str, feerate_per_kw: int, max_fee_sat: int | None = None) -> SentWithFee:
        """Speed up an unconfirmed transaction by spending its output `coin` (TXID:OUTPUT) back to the wallet (CPFP).

        Parent and child together reach the feerate. A second call replaces the child (RBF). The fee may take half of the
        output, or `max_fee_sat`, and none of the anchor reserve. An evicted funding is submitted with the child as
        a package. For a force close and its sweeps, use `bump`.
        """

    @call(Permission.ADMIN)
    def rbf(
        self, *, txid: str, feerate_per_kw: int, max_fee_sat: int | None = None, less_fee: bool = False
    ) -> SentWithFee:
        """Replace an unconfirmed withdrawal by one at a higher feerate (RBF). It keeps its label.

        The change pays the difference, or with `less_fee` the payee. The fee may be half of the amount sent, or
        `max_fee_sat`. A funding transaction is refused: use `cpfp`.
        """

    @call(Permission.ADMIN)
    def abandon(self, *, txid: str) -> Empty:
        """Free the inputs of a withdrawal that is in no block and not in the mempool.

        Others may still have it, so it can confirm until one of its inputs is spent.
        """

    @call(Permission.ADMIN)
    def splitreserve(self, *, feerate_per_kw: int | None = None) -> SentWithFee:
        """Pay the wallet itself, so that the anchor reserve is as many UTXOs as `walletstatus` wants."""

    @call(Permission.ADMIN)
    def broadcast(self, *, tx: str, label: str = "") -> SentTransaction:
        """Broadcast a signed transaction, given in hex.

        It is refused if it spends a channel, the anchor reserve, or what a funding transaction or a sweep needs.
        A funding transaction that `openpsbt` withholds is broadcast only if all its channels' peers have signed.
        """

    @call(Permission.ADMIN)
    def walletfundpsbt(
        self,
        *,
        psbt: str,
        holder: str,
        for_s: int = 600,
        feerate_per_kw: int | None = None,
        min_confirmations: int = 0,
    ) -> FundedPsbt:
        """Add the wallet's segwit inputs and change to a PSBT, given in base64 or hex. If it has inputs, only those are used.

        They are leased to `holder` for `for_s`, as by `lease`. Until then the amount counts as spent, so that other
        spends keep the anchor reserve.
        """

    @call(Permission.ADMIN)
    def walletsignpsbt(self, *, psbt: str, holder: str = "psbt", for_s: int = 600) -> SignedPsbt:
        """Sign a PSBT's inputs that are the wallet's, with SIGHASH_ALL. It is refused where `broadcast` would refuse its inputs.

        They are then leased for at least `for_s`, to `holder` unless they have one.
        """

    @call(Permission.READ)
    def transactions(self, *, count: int = 1_000) -> list[TransactionInfo]:
        """List wallet transactions, newest first, up to `count` outputs. `sat` is negative for a spend."""

    @call(Permission.READ)
    def transactiondetails(self, *, txids: Sequence[str]) -> list[TransactionDetails]:
        """Return those of these transactions that the wallet knows, raw and with their inputs and outputs."""

    @call(Permission.ADMIN)
    def label(self, *, txid: str, label: str, overwrite: bool = False) -> Empty:
        """Label a wallet transaction. Replacing a label needs `overwrite`."""
