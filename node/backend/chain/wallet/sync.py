"""Keeps the built-in wallet in step with the chain and the mempool, and rebroadcasts what it has sent.

ZMQ notifications only save time. Each read of the wallet waits for a round that polls bitcoind, so its answer
reflects every earlier block and broadcast, as an answer of bitcoind's own wallet does.
"""

import asyncio
from contextlib import suppress

from node.backend.chain.bitcoind.chain_client import (
    ChainClient,
    ChainUnavailable,
    Outpoint,
    disputes_as_rejections,
)
from node.backend.chain.wallet.scanner import WalletScanner
from node.bitcoin.block import Block, ChainTransaction, parse_transaction
from node.errors import MalformedMessage, Refused
from node.runtime import logs
from node.runtime.batched_iteration import in_batches
from node.runtime.runtime import Runtime
from node.wallet.tracker import UtxoTracker

WAIT_S = 5.0  # for a round; then the last view is used, since a fee bump cannot wait
STRICT_WAIT_S = 30.0
RETRY_S = 5.0  # after a failed round, and while something that we sent is not in the mempool
MAX_ROUNDS = 3  # in a row that new blocks overtake
MAX_LISTED = 2_000  # transactions; in a larger mempool, deposits are noticed through ZMQ or once they confirm
FETCHED_PER_YIELD = 100
MAX_EXPECTED = 5_000
EXPECTED_BLOCKS = 2

log = logs.get("wallet")


class WalletSync:
    def __init__(
        self, runtime: Runtime, client: ChainClient, tracker: UtxoTracker, scanner: WalletScanner
    ) -> None:
        self._runtime = runtime
        self._client = client
        self._tracker = tracker
        self._scanner = scanner
        self.sending = set[bytes]()  # txids that a caller is broadcasting
        self.rebroadcasting = asyncio.Lock()  # held while a rebroadcast waits for its answer
        self.on_way = set[bytes]()  # wanted since the last block, and not yet seen in the mempool
        self._expected: dict[bytes, tuple[Outpoint, int]] = {}  # by txid: an input, and the height then
        self._listed = set[bytes]()  # of the mempool, looked at already
        self._tried: dict[bytes, bytes] = {}  # by txid: the tip at which its rebroadcast was rejected
        # at the last search for spends of all our coins: the rescans before it, and whether bitcoind was trusted
        self._searched = -1, False
        self._wake = asyncio.Event()
        self._waiters: list[asyncio.Future[Refused | None]] = []
        self._lists = False
        self._is_busy = self._is_rebroadcasting = False

    def block(self, block: Block) -> None:
        """Take a block from the chain watcher, which saves reading it twice."""
        if self._is_busy or not self._scanner.extend(block) or self._tracker.to_rebroadcast():
            self._wake.set()
        self.on_way.clear()

    def transaction(self, tx: ChainTransaction) -> None:
        """Take a transaction that may be in the mempool."""
        if self._add(tx):
            self._tracker.prune()
            self._scanner.save()

    def _add(self, tx: ChainTransaction) -> bool:
        """Whether it is new and concerns us. A fallback could make up a deposit, or a spend of the anchor reserve."""
        if tx.txid in self._tracker.known:
            return False
        if not self._client.is_trusted and tx.txid not in self._expected:
            return False
        return self._tracker.add(tx, int(self._runtime.now()))

    def expect(self, tx: ChainTransaction) -> None:
        """Expect a transaction that the node is about to broadcast. Only its txid has to be final."""
        if tx.txid not in self._tracker.known and self._tracker.is_relevant(tx):
            self._expected[tx.txid] = (tx.inputs[0].outpoint, self._scanner.state.tip.height)
            if len(self._expected) > MAX_EXPECTED:
                del self._expected[next(iter(self._expected))]

    def wake(self) -> None:
        self._wake.set()

    async def fresh(self, *, lists: bool = False, is_strict: bool = False) -> None:
        """Wait for a sync round.

        `lists` also looks for new deposits in the mempool. `is_strict` raises ChainUnavailable if the round
        fails.
        """
        await self._scanner.quick_rescan()
        rescans = self._scanner.state.rescan_next
        failure = await self._next_round(lists=lists, wait_s=STRICT_WAIT_S if is_strict else WAIT_S)
        if failure is None and rescans is None and self._scanner.state.rescan_next is not None:
            await self.fresh(lists=lists, is_strict=is_strict)  # that round has begun a rescan
        elif failure is not None and is_strict:
            raise ChainUnavailable(f"the wallet cannot follow the chain: {failure}")

    async def _next_round(self, *, lists: bool, wait_s: float) -> Refused | None:
        done: asyncio.Future[Refused | None] = asyncio.get_running_loop().create_future()
        self._waiters.append(done)
        self._lists |= lists
        self._wake.set()
        try:
            async with asyncio.timeout(wait_s):
                return await done
        except TimeoutError:
            return ChainUnavailable(
                f"it is at block {self._scanner.state.tip.height}, and still waits for bitcoind"
            )

    async def run(self) -> None:
        while True:
            self._wake.clear()
            waiters, self._waiters, lists, self._lists = self._waiters, [], self._lists, False
            failure = None
            self._is_busy = True
            try:
                await self._round(lists=lists)
            except Refused as error:
                log.debug("not_seen", error=str(error))
                failure = error
            self._is_busy = False
            self._scanner.save()
            for done in waiters:
                if not done.done():
                    done.set_result(failure)
            is_due = failure is not None or self._rebroadcast()
            with suppress(TimeoutError):
                async with asyncio.timeout(RETRY_S if is_due else None):
                    await self._wake.wait()

    async def _round(self, *, lists: bool) -> None:
        """Sync once, mempool first: a transaction that it lacks is in a block read afterwards, or gone."""
        for _ in range(MAX_ROUNDS):
            tip = self._scanner.state.tip
            try:
                present = await self._in_mempool(lists=lists)
            except Refused:
                await self._scanner.follow()
                raise
            await self._scanner.follow()
            if self._scanner.state.tip == tip:
                self._tracker.set_mempool(present)
                self.on_way -= present
                self._give_up_replaced()
                await self._scanner.verify()
                return
        raise ChainUnavailable("new blocks came faster than the wallet read them")

    def _give_up_replaced(self) -> None:
        """Abandon replaced withdrawals: a rebroadcast could replace a fee bump, or pay a payee twice.

        A withdrawal counts as replaced only with all its versions. An earlier one that lacks the contested input can
        confirm whatever we do, so it stays.
        """
        tracker, given_up = self._tracker, dict[bytes, bytes]()
        for txid, rival in tracker.lost().items():
            for each in tracker.descendants(txid):
                if tracker.known[each].is_sent:
                    tracker.set_sent(each, is_sent=False)
                    given_up[each] = rival
        for txid, rival in given_up.items():
            if (version := tracker.other_version(txid)) is not None:
                log.warning("withdrawal_reverted", txid=txid[::-1].hex(), version=version[::-1].hex())
            elif tracker.is_fee_bump(rival):
                log.warning("withdrawal_replaced", txid=txid[::-1].hex(), fee_bump=rival[::-1].hex())

    async def _in_mempool(self, *, lists: bool) -> set[bytes]:
        """The txids of our transactions in the mempool. New ones are added to the tracker. Raises Refused."""
        tracker, search = self._tracker, (self._scanner.rescans, self._client.is_trusted)
        if search != self._searched:
            self._listed = set()
        if lists:
            with suppress(Refused):
                await self._list()
        oldest = self._scanner.state.tip.height - EXPECTED_BLOCKS
        self._expected = {
            k: v for k, v in self._expected.items() if v[1] >= oldest and k not in tracker.known
        }
        asked = [outpoint for outpoint, _ in self._expected.values()]
        asked += [each for known in tracker.open() if not known.is_coinbase for each in self._links(known.tx)]
        if search != self._searched:  # a fee bump of an earlier run, or another wallet with our keys
            asked += tracker.confirmed_outpoints
        present = set[bytes]()
        while asked:
            spenders = dict.fromkeys(
                filter(None, await self._client.mempool_spenders(list(dict.fromkeys(asked))))
            )
            new = await self._fetch([txid for txid in spenders if txid not in tracker.known])
            present.update(spenders)
            asked = [each for tx in new for each in self._links(tx)[1:]]
        self._searched = search
        return present

    def _links(self, tx: ChainTransaction) -> list[Outpoint]:
        """The outpoints to poll: inputs, which reveal the transaction or its replacement, and our outputs."""
        inputs = (tx.inputs[n].outpoint for n in sorted({0, *self._tracker.our_inputs(tx)}))
        return [*inputs, *((tx.txid, n) for n in sorted(self._tracker.our_outputs(tx)))]

    async def _list(self) -> None:
        txids = await self._client.mempool_txids(MAX_LISTED) or []
        await self._fetch(
            [each for each in txids if each not in self._listed and each not in self._tracker.known]
        )
        self._listed = set(txids)

    async def _fetch(self, txids: list[bytes]) -> list[ChainTransaction]:
        """Fetch these transactions, and add and return those that concern us."""
        added = []
        async for part in in_batches(txids, FETCHED_PER_YIELD):
            for raw in filter(None, await self._client.raw_transactions(part)):
                try:
                    tx = parse_transaction(raw)
                except MalformedMessage as error:
                    raise ChainUnavailable(f"bitcoind served a {error}") from error
                if self._add(tx):
                    added.append(tx)
        return added

    def _rebroadcast(self) -> bool:
        """Start the rebroadcasts that are due, and return whether any is. Rejected ones wait for a block."""
        tip = self._scanner.state.tip.hash
        self._tried = {txid: at for txid, at in self._tried.items() if at == tip}
        due = [each.tx for each in self._tracker.to_rebroadcast() if each.tx.txid not in self._tried]
        if due and not self._is_rebroadcasting:
            self._is_rebroadcasting = True
            self._runtime.spawn(self._send_again(due, tip), "rebroadcast")
        return bool(due)

    async def rejected(self) -> list[bytes]:
        """Withdrawals whose rebroadcast the mempool rejects at this tip; those that are due are tried first."""
        tip = self._scanner.state.tip.hash
        await self._send_each([each.tx for each in self._tracker.to_rebroadcast()], tip)
        return [
            each.tx.txid for each in self._tracker.to_rebroadcast() if self._tried.get(each.tx.txid) == tip
        ]

    async def _send_again(self, txs: list[ChainTransaction], tip: bytes) -> None:
        try:
            await self._send_each(txs, tip)
        finally:
            self._is_rebroadcasting = False

    async def _send_each(self, txs: list[ChainTransaction], tip: bytes) -> None:
        for tx in txs:
            async with self.rebroadcasting:
                is_due = tx.txid not in self.sending and self._tried.get(tx.txid) != tip
                if self._tracker.is_rebroadcast(tx.txid) and is_due:
                    await self._send(tx, tip)

    async def _send(self, tx: ChainTransaction, tip: bytes) -> None:
        try:
            is_child = len(self._tracker.ancestors(tx.txid)) > 1
            with disputes_as_rejections():  # fee bumps go by the mempool in use, whatever another keeps
                await self._client.send_raw_transaction(tx.raw, is_child=is_child)
        except ChainUnavailable as error:
            log.debug("not_seen", error=str(error))
        except Refused as error:
            self._tried[tx.txid] = tip
            log.warning("not_rebroadcast", txid=tx.txid[::-1].hex(), error=str(error))
        else:
            log.info("rebroadcast", txid=tx.txid[::-1].hex())
