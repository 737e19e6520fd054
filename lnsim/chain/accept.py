"""The embedded chain's mempool acceptance: Bitcoin Core's checks, in Core's order.

Where Core 28 to 31 differ, the mempool's `policy` decides.
"""

from collections.abc import Callable, Sequence

from msgspec import Struct
from msgspec.structs import replace

from lnsim.chain.ancestor_limits import TRUC, check_ancestor_limits, check_truc
from lnsim.chain.chainstate import BlockIndex
from lnsim.chain.clusters import ClusterTransaction, check_cluster, improves_diagram
from lnsim.chain.consensus import check_shape, fee_of, is_final, sequence_locks_hold
from lnsim.chain.mempool import MAX_MEMPOOL_VSIZE, PoolEntry, RegtestMempool
from lnsim.chain.model import ChainUtxo, Outpoint, ValidationRejected
from lnsim.chain.replacement import check_replacement
from lnsim.chain.sigops import charged_vsize, check_sigops
from lnsim.chain.standard import check_standard, check_standard_inputs, dust_outputs
from node.bitcoin.block import ChainTransaction

MIN_RELAY_SAT_PER_KVB = 1_000
INPUTS_MISSING = "bad-txns-inputs-missingorspent"
UNSPENT_DUST = "missing-ephemeral-spends"
NO_BETTER_DIAGRAM = "insufficient feerate: does not improve feerate diagram"


class MempoolCandidate(Struct, frozen=True):
    """A transaction that passed the checks, and the entries that it would evict."""

    tx: ChainTransaction
    fee_sat: int
    coins: tuple[ChainUtxo, ...]
    sigops: int
    evicted: frozenset[bytes] = frozenset()

    @property
    def vsize(self) -> int:
        return charged_vsize(self.tx.weight, self.sigops)

    @property
    def member(self) -> ClusterTransaction:
        return ClusterTransaction(self.tx, self.fee_sat, self.vsize)


class MempoolAcceptor:
    """Validates transactions, and adds them to one mempool."""

    def __init__(self, ledger: BlockIndex, mempool: RegtestMempool, now: Callable[[], float]) -> None:
        self.ledger = ledger
        self.mempool = mempool
        self.now = now

    def evaluate(self, tx: ChainTransaction) -> MempoolCandidate:
        """Run all checks for a single transaction. Raises ValidationRejected."""
        found = self.prepare(tx)
        conflicts = self.mempool.conflicts(tx)
        self.check_min_fee(found.fee_sat, found.vsize)
        conflicts |= check_truc(self.mempool, tx, conflicts)
        evicted = check_replacement(self.mempool, tx, found.fee_sat, found.vsize, conflicts)
        check_ancestor_limits(self.mempool, tx, evicted)
        check_cluster(self.mempool, [found.member], evicted)
        needs_diagram = evicted and self.mempool.policy.has_cluster_rules
        if needs_diagram and not improves_diagram(self.mempool, [found.member], evicted):
            raise ValidationRejected("replacement-failed", NO_BETTER_DIAGRAM, wants_fee=True)
        self.check_dust_spent(tx)
        self.check_room(found.vsize)
        self.check_scripts(found)
        return replace(found, evicted=frozenset(evicted))

    def prepare(
        self, tx: ChainTransaction, package: Sequence[ChainTransaction] = (), *, was_mined: bool = False
    ) -> MempoolCandidate:
        """The checks that depend on neither the mempool's minimum fee nor ancestors.

        `package`: accompanying parents.
        """
        ledger, policy = self.ledger, self.mempool.policy
        check_shape(tx)
        check_standard(tx)
        if not policy.relays_ephemeral_dust and dust_outputs(tx):
            raise ValidationRejected("dust")
        tip = ledger.tip
        if not is_final(tx, tip.height + 1, tip.median_time_s):
            raise ValidationRejected("non-final")
        self._check_unknown(tx)
        coins = tuple(self._coin(tx, i.outpoint, package) for i in tx.inputs)
        fee_sat = fee_of(tx, coins, tip.height + 1)
        if not sequence_locks_hold(
            tx, coins, tip.height + 1, tip.median_time_s, lambda h: ledger.at(h).median_time_s
        ):
            raise ValidationRejected("non-BIP68-final")
        check_standard_inputs(tx, coins)
        found = MempoolCandidate(tx, fee_sat, coins, check_sigops(tx, coins))
        if fee_sat and dust_outputs(tx):  # a miner could take it alone, and leave the dust in the UTXO set
            raise ValidationRejected("dust", "tx with dust output must be 0-fee")
        # not even with a child that pays: that one might be replaced
        if policy.has_ancestor_rules and tx.version != TRUC and not was_mined:
            _check_fee("min relay fee not met", fee_sat, found.vsize, MIN_RELAY_SAT_PER_KVB)
        return found

    def check_min_fee(self, fee_sat: int, vsize: int) -> None:
        """Check the minimum feerates for a transaction, or for a package as a whole."""
        floor = self.mempool.min_sat_per_kvb
        _check_fee("mempool min fee not met", fee_sat, vsize, floor, wants_fee=True)
        _check_fee("min relay fee not met", fee_sat, vsize, MIN_RELAY_SAT_PER_KVB, wants_fee=True)

    def check_dust_spent(self, tx: ChainTransaction, package: Sequence[ChainTransaction] = ()) -> None:
        """A child has to spend the ephemeral dust of its unconfirmed parents."""
        spent = {i.outpoint for i in tx.inputs}
        parents = [self.mempool.entries[txid].tx for txid in self.mempool.parents(tx)]
        parents += [each for each in package if any(txid == each.txid for txid, _ in spent)]
        if any((each.txid, vout) not in spent for each in parents for vout in dust_outputs(each)):
            name, witness_name = tx.txid[::-1].hex(), tx.wtxid[::-1].hex()
            raise ValidationRejected(
                UNSPENT_DUST, f"tx {name} (wtxid={witness_name}) did not spend parent's ephemeral dust"
            )

    def check_scripts(self, found: MempoolCandidate) -> None:
        refused = self.ledger.engine.refused_input(found.tx.raw, found.coins)
        if refused is not None:
            raise ValidationRejected(
                f"mandatory-script-verify-flag-failed (script of input {refused} does not hold)"
            )

    def check_room(self, vsize: int) -> None:
        if self.mempool.vsize + vsize > MAX_MEMPOOL_VSIZE:
            raise ValidationRejected("mempool full")

    def enter(self, found: MempoolCandidate) -> tuple[PoolEntry, list[PoolEntry]]:
        """Add a candidate. Returns its entry, and the entries that it evicted."""
        left = [entry for txid in sorted(found.evicted) if (entry := self.mempool.remove(txid))]
        entry = self.mempool.add(found.tx, found.fee_sat, found.sigops, int(self.now()), self.ledger.height)
        return entry, left

    def coin(self, outpoint: Outpoint) -> ChainUtxo | None:
        return self.ledger.coins.get(outpoint) or self.mempool.coin(outpoint)

    def _check_unknown(self, tx: ChainTransaction) -> None:
        if tx.wtxid in self.mempool.wtxids:
            raise ValidationRejected("txn-already-in-mempool")
        if tx.txid in self.mempool:
            raise ValidationRejected("txn-same-nonwitness-data-in-mempool")

    def _coin(
        self, tx: ChainTransaction, outpoint: Outpoint, package: Sequence[ChainTransaction]
    ) -> ChainUtxo:
        coin = self.coin(outpoint)
        if coin is not None:
            return coin
        for parent in package:
            if parent.txid == outpoint[0] and outpoint[1] < len(parent.outputs):
                output = parent.outputs[outpoint[1]]
                return ChainUtxo(output.sat, output.script, None)
        if any((tx.txid, vout) in self.ledger.coins for vout in range(len(tx.outputs))):
            raise ValidationRejected("txn-already-known")
        raise ValidationRejected(INPUTS_MISSING)


def _check_fee(reason: str, fee_sat: int, vsize: int, sat_per_kvb: int, *, wants_fee: bool = False) -> None:
    needed = -(-vsize * sat_per_kvb // 1000)
    if fee_sat < needed:
        raise ValidationRejected(reason, f"{fee_sat} < {needed}", wants_fee=wants_fee)
