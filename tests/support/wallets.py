"""Runs a story on either wallet, and checks the node's balance against the UTXO set in the end.

A module marked `ON_BUILTIN` runs on the built-in wallet, a test marked `ON_BOTH_WALLETS` on bitcoind's too. With
LNSIM_ALL_WALLETS=1 all of them run on both, except those marked `ONLY_BUILTIN` or `ONLY_BITCOIND`.
"""

import asyncio
import json
import os
from itertools import count

import pytest
from ledgers import sat

from node.bitcoin.transaction import parse
from node.config.wallet import WalletConfig
from node.wallet.keys import BRANCHES, Keychain, KeyPath

ON_BUILTIN = pytest.mark.wallets("builtin")
ON_BOTH_WALLETS = pytest.mark.wallets("builtin", "bitcoind")
ONLY_BUILTIN = pytest.mark.wallets("builtin", only=True)
ONLY_BITCOIND = pytest.mark.wallets("bitcoind", only=True)

GAP_LIMIT = 20
MAX_BLOCKS = 10  # until the mempool is empty


def kinds_of(*kinds, only=False):
    return ["builtin", "bitcoind"] if os.environ.get("LNSIM_ALL_WALLETS") and not only else list(kinds)


def setting(kind):
    """For `Bench` and `Rig.start`."""
    return {"wallet": WalletConfig(kind=kind)} if kind == "builtin" else {}


def rpc(chain, method, *params):
    """On any of the tests' chains, with the miner's wallet."""
    body = json.dumps({"id": 0, "method": method, "params": params}).encode()
    reply = json.loads(chain.exchange(getattr(chain, "miner", ""), body)[1])
    assert not reply.get("error"), reply
    return reply["result"]


def scanned(chain, descriptors, most):
    """The UTXOs that `scantxoutset` finds, among the first addresses of each descriptor."""
    return rpc(chain, "scantxoutset", "start", [{"desc": each, "range": most} for each in descriptors])[
        "unspents"
    ]


class Watcher:
    """What anybody with the node's seed sees of its wallet."""

    def __init__(self, bench):
        self.keys = Keychain(bytes.fromhex((bench.directory / "seed").read_text()), "regtest")
        self._numbers = count()

    def address(self):
        return self.keys.address(KeyPath("bech32", False, next(self._numbers)))

    def sat_on(self, chain, most=60):
        """In blocks and in the mempool."""
        scripts = {self.keys.script(KeyPath(*branch, n)) for branch in BRANCHES for n in range(most)}
        found = scanned(chain, [each.text for each in self.keys.descriptors()], most)
        held = {(each["txid"], each["vout"]): sat(each["amount"]) for each in found}
        waiting = {
            n: parse(bytes.fromhex(rpc(chain, "getrawtransaction", n))) for n in rpc(chain, "getrawmempool")
        }
        held |= {
            (n, i): o.sat
            for n, tx in waiting.items()
            for i, o in enumerate(tx.outputs)
            if o.script in scripts
        }
        spent = {(each.txid[::-1].hex(), each.vout) for tx in waiting.values() for each in tx.inputs}
        return sum(amount for outpoint, amount in held.items() if outpoint not in spent)


async def answer(bench, work):
    task = asyncio.ensure_future(work)
    await bench.until(task.done)
    return task.result()


async def endow(bench, amounts_sat=(20_000_000,) * 6):
    addresses = [await answer(bench, bench.backend.wallet.new_address()) for _ in amounts_sat]
    amounts = {to: each / 1e8 for to, each in zip(addresses, amounts_sat, strict=True)}
    rpc(
        bench.chain, "sendmany", "", amounts, 1, "", [], True, None, "unset", 10
    )  # sat/vB, whatever the estimates
    await _block(bench)


async def _block(bench):
    bench.chain.mine(1)
    chain = bench.backend.chain
    await bench.until(lambda: chain.height == bench.chain.chain.height)
    await bench.settle()
    await bench.until(lambda: not chain.sweeper._is_running)
    await bench.settle()


async def audit(bench):
    """Once all has confirmed, `scantxoutset` on the exported descriptors finds the balance."""
    if not bench.backend.running:
        await bench.start()
    for _ in range(MAX_BLOCKS):
        await _block(bench)
        if not rpc(bench.chain, "getrawmempool"):
            break
    shown = await answer(bench, bench.backend.commands.wallet())
    exported = await answer(bench, bench.backend.wallet.descriptors())
    segwit = [each for each in exported if each.text.startswith(("wpkh", "tr"))]
    found = scanned(
        bench.chain, [each.text for each in segwit], max(each.next_index for each in segwit) + GAP_LIMIT
    )
    assert shown["unconfirmed_sat"] == 0
    assert shown["confirmed_sat"] + shown["immature_sat"] == sum(sat(each["amount"]) for each in found)
