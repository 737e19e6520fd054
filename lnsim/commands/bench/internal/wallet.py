"""Benchmark: processing a full block and selecting coins, in a built-in wallet with many UTXOs."""

import random
from collections.abc import Callable
from statistics import median
from time import perf_counter, process_time

from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.commands.bench.plan import BenchmarkPlan
from lnsim.process.loop import new_runtime
from lnsim.process.loop import run as run_loop
from node.backend.chain.bitcoind.chain_client import BlockId
from node.backend.chain.wallet.builtin import BuiltinWallet
from node.backend.chain.wallet.stored import WalletScanState
from node.backend.store.journal import Journal
from node.backend.store.sqlite_store import SqliteStore
from node.bitcoin.block import Block, ChainTransaction, parse_transaction, serialize_transaction
from node.bitcoin.transaction import TxIn, TxOut
from node.wallet import funds
from node.wallet.keys import Keychain, KeyPath
from node.wallet.selection import SpendRequest
from node.wallet.tracker import TrackedTx

UTXOS, ADDRESSES = 10_000, 500
TRANSACTIONS, DEPOSITS = 4_000, 20  # of a block; so many of them pay the wallet
ROUNDS = 5
AMOUNTS_SAT = (50_000, 5_000_000, 500_000_000)  # paid by one UTXO, by a few, and by hundreds
FEERATE_PER_KW, RESERVE_SAT = 2_500, 100_000


def run(plan: BenchmarkPlan) -> dict[str, float]:
    """Medians of some rounds. The chain watcher parses each block for the channels anyway, so that is not counted.

    The wallet takes a block in one turn of the loop, so `blocked_ms` is that turn by the clock. `block_cpu_ms` adds the
    commit of its rows. `selection_ms` is CPU time, of the slowest of three amounts.
    """
    return run_loop(_measure(plan))


async def _measure(plan: BenchmarkPlan) -> dict[str, float]:
    draw, keys = random.Random(0), Keychain(bytes(32), "regtest")
    scripts = [keys.script(KeyPath("bech32", False, n)) for n in range(ADDRESSES)]
    known = [TrackedTx(_payment(draw, draw.choice(scripts)), 0, 1, b"first") for _ in range(UTXOS)]
    state = WalletScanState(birthday_height=0, tip=BlockId(1, b"first"), issued=(ADDRESSES, 0, 0, 0))
    store, runtime = SqliteStore(plan.scratch("wallet") / "wallet.sqlite"), new_runtime()
    journal, chain = Journal(runtime, store), EmbeddedBitcoind(runtime.now, blocks=0)
    wallet = BuiltinWallet(runtime, journal, chain.client(), keys, state, known, lambda: RESERVE_SAT)
    committing = runtime.spawn(journal.run(), "journal")
    cpu_s, blocked_s = [], []
    try:
        for _ in range(ROUNDS):
            paid = [
                *draw.sample(scripts, DEPOSITS),
                *(_stranger(draw) for _ in range(TRANSACTIONS - DEPOSITS)),
            ]
            txs = tuple(_payment(draw, script) for script in paid)
            block = Block(draw.randbytes(32), wallet.scanner.state.tip.hash, 0, b"", txs)
            began_cpu_s, began_s = process_time(), perf_counter()
            wallet.sync.block(block)
            blocked_s.append(perf_counter() - began_s)
            await journal.stored()
            cpu_s.append(process_time() - began_cpu_s)
    finally:
        committing.cancel()
        store.close()
        chain.close()
    assert len(wallet.tracker.confirmed_outpoints) == UTXOS + ROUNDS * DEPOSITS

    def selection(amount_sat: int) -> Callable[[], object]:
        order = SpendRequest(outputs=(TxOut(amount_sat, _stranger(draw)),), feerate_per_kw=FEERATE_PER_KW)
        return lambda: funds.plan(
            wallet.tracker, ROUNDS + 1, order, funds.CoinControl(reserve_sat=RESERVE_SAT)
        )

    return {
        "block_cpu_ms": 1_000 * median(cpu_s),
        "blocked_ms": 1_000 * median(blocked_s),
        "selection_ms": 1_000 * max(_cpu_s(selection(each)) for each in AMOUNTS_SAT),
    }


def _cpu_s(work: Callable[[], object]) -> float:
    spent_s = []
    for _ in range(ROUNDS):
        began_s = process_time()
        work()
        spent_s.append(process_time() - began_s)
    return median(spent_s)


def _stranger(draw: random.Random) -> bytes:
    return b"\0\x14" + draw.randbytes(20)


def _payment(draw: random.Random, script: bytes) -> ChainTransaction:
    """Two inputs and two outputs, as the average transaction has."""
    inputs = [TxIn(draw.randbytes(32), 0, witness=(bytes(71), bytes(33))) for _ in range(2)]
    outputs = [TxOut(draw.randrange(5_000, 2_000_000), each) for each in (script, _stranger(draw))]
    return parse_transaction(serialize_transaction(2, inputs, outputs, 0))
