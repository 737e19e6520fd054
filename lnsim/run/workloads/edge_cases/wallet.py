"""Edge cases of the hub's on-chain wallet. What a command did is read from the chain, not from the hub's answer."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from lnsim.chain.chain_control import burn_address
from lnsim.chain.fee_market import EstimatorModel, schedule
from lnsim.process.api_client import CallFailed
from lnsim.run.workloads.edge_cases.suite import Case, EdgeCaseSuite, View, expect, refused
from lnsim.run.workloads.wallet_users import signed_payment
from lnsim.scenario.network import wallet_kind
from lnsim.scenario.workloads import HUB
from node.bitcoin.addresses import address_of
from node.bitcoin.block import ChainTransaction, parse_block, parse_transaction

ADDRESS_TYPES = ("bech32", "bech32m")
GAP_LIMIT = 20  # BIP 44
AMOUNTS_SAT, FEERATES_PER_KW = (50_000, 400_000), (500, 8_000)
DUST_SAT = 600  # of a deposit that the built-in wallet leaves alone
REFILL_SAT = 3_000_000
RESERVE_SAT, MAX_RESERVE_SAT = 10_000, 100_000  # the manual's: for each anchor channel, and for all
LEAST_CHANGE_SAT = 294  # P2WPKH; a rest that cannot pay for one goes to the miner
SPARE_WEIGHT = 12  # of each input and of the whole: signatures are shorter than estimated, and vbytes whole
ONE_OUTPUT_WEIGHT, CHANGE_WEIGHT = 440, 124  # of a transaction with one P2WPKH input, and of its change
EVICTING_PER_KW = 4_000  # that blocks take, while mempools take half as much
NOTICE_S = 0.5  # for the hub to hear of a transaction


class WalletSpend(NamedTuple):
    """A transaction in the mempool."""

    txid: str
    tx: ChainTransaction
    fee_sat: int

    @property
    def coins(self) -> set[str]:
        return {f"{each.txid[::-1].hex()}:{each.vout}" for each in self.tx.inputs}

    def paid_sat(self, address: str) -> int:
        return sum(each.sat for each in self.tx.outputs if address_of(each.script, "regtest") == address)


class WalletCases(EdgeCaseSuite):
    def cases(self) -> Sequence[Case]:
        return (
            self._addresses,
            self._unconfirmed_deposit,
            self._reorg,
            self._coinbase,
            self._withdrawal,
            self._chosen_coins,
            self._small_change,
            self._eviction,
            self._lease,
            self._rbf,
            self._cpfp,
            self._withdraw_all,
        )

    @property
    def _is_builtin(self) -> bool:
        return wallet_kind(self._stage.scenario) == "builtin"

    # the chain's side

    def _transaction(self, txid: str) -> ChainTransaction:
        return parse_transaction(bytes.fromhex(self._host.rpc(None, "getrawtransaction", txid)))

    def _spend(self, txid: str) -> WalletSpend:
        tx = self._transaction(txid)
        inputs_sat = sum(
            self._transaction(each.txid[::-1].hex()).outputs[each.vout].sat for each in tx.inputs
        )
        return WalletSpend(txid, tx, inputs_sat - sum(each.sat for each in tx.outputs))

    async def _block(self, *raws: str, to: str = "") -> None:
        """With these transactions alone."""
        self._host.rpc(None, "generateblock", to or burn_address(self._draw.randbytes(32)), list(raws))
        await self._height()

    async def _deposit(self, sat: int, address: str = "") -> tuple[str, str]:
        """The txid and the hex of a payment to the hub, which is not sent yet."""
        address = address or await self._own_address()
        txid, raw = signed_payment(self._host, self._payee.name, [], address, sat, 2)
        self._ledger.deposits[txid] = self._payee.name, sat
        return txid, raw

    async def _double_spend(self, raw: str) -> None:
        inputs = self._host.rpc(None, "decoderawtransaction", raw)["vin"]
        back = (await self._payee.call("newaddress"))["address"]
        await self._block(signed_payment(self._host, self._payee.name, inputs, back, AMOUNTS_SAT[0], 10)[1])

    # the hub's side

    async def _own_address(self) -> str:
        return str(
            (await self._hub.call("newaddress", address_type=self._draw.choice(ADDRESS_TYPES)))["address"]
        )

    async def _payee_address(self) -> str:
        address: str = (await self._payee.call("newaddress"))["address"]
        self._ledger.withdrawals[address] = self._payee.name
        return address

    async def _start(self) -> View:
        """The hub's balances, once nothing is unconfirmed. The chain has to show the same."""
        await self._mine(1)
        await self._chain.wallet_msat(HUB)
        balances: View = await self._hub.call("wallet")
        return balances

    async def _shows(self, before: View, what: str, **changes_sat: int) -> None:
        await asyncio.sleep(NOTICE_S)
        now = await self._hub.call("wallet")
        if not now["immature_sat"]:  # the coinbase of an earlier case may have matured meanwhile
            matured_sat = before["confirmed_sat"] + before["immature_sat"]
            before = before | {"confirmed_sat": matured_sat, "immature_sat": 0}
        for name in ("confirmed_sat", "unconfirmed_sat", "immature_sat"):
            change_sat = now[name] - before[name]
            expect(change_sat == changes_sat.get(name, 0), f"{name} has changed by {change_sat} after {what}")

    async def _coins(self) -> dict[str, View]:
        return {f"{each['txid']}:{each['output']}": each for each in await self._hub.call("coins")}

    async def _withdraw(
        self, amount_sat: int, feerate_per_kw: int, **options: Any
    ) -> tuple[WalletSpend, str]:
        address = await self._payee_address()
        order = {"address": address, "amount_sat": amount_sat, "feerate_per_kw": feerate_per_kw}
        spend = self._spend((await self._hub.call("withdraw", **order, **options))["txid"])
        _check_paid(spend, {address: amount_sat})
        return spend, address

    # the cases

    async def _addresses(self) -> None:
        """None is handed out twice, a payment beyond the gap limit is seen, and change stays within it."""
        before, kind = await self._start(), self._draw.choice(ADDRESS_TYPES)
        given = [
            (await self._hub.call("newaddress", address_type=kind))["address"] for _ in range(GAP_LIMIT + 2)
        ]
        await self._restart()
        given.append((await self._hub.call("newaddress", address_type=kind))["address"])
        expect(len(set(given)) == len(given), "handed out an address twice")
        await self._block((await self._deposit(REFILL_SAT, given[-2]))[1])
        await self._shows(before, "a deposit beyond the gap limit", confirmed_sat=REFILL_SAT)
        if self._is_builtin:
            change = {
                (await self._hub.call("newaddress", change=True))["address"] for _ in range(GAP_LIMIT + 1)
            }
            expect(len(change) <= GAP_LIMIT, "takes change addresses beyond the gap limit")

    async def _unconfirmed_deposit(self) -> None:
        before, sat = await self._start(), self._draw.randint(*AMOUNTS_SAT)
        txid, raw = await self._deposit(sat)
        self._host.rpc(None, "sendrawtransaction", raw)
        await self._shows(before, "an unconfirmed deposit", unconfirmed_sat=sat)
        confirmed = [each for each in await self._coins() if not each.startswith(txid)]
        outputs = {await self._payee_address(): sat // 2}
        for coin in confirmed:
            await self._hub.call("lease", coin=coin, holder="lnsim", for_s=2)
        with suppress(CallFailed):  # as it should, while the leases last
            taken = (await self._hub.call("withdrawfee", outputs=outputs))["coins"]
            expect(set(taken) <= set(confirmed), "selects a deposit that its sender can replace")
        await self._double_spend(raw)
        await self._shows(before, "a deposit was double-spent")
        await asyncio.sleep(2.0)

    async def _reorg(self) -> None:
        before, sat = await self._start(), self._draw.randint(*AMOUNTS_SAT)
        _, raw = await self._deposit(sat)
        await self._block(raw)
        await self._shows(before, "a deposit", confirmed_sat=sat)
        await self._chain.reorg(1, empty=True)
        await self._height()
        await self._shows(before, "a reorg undid a deposit", unconfirmed_sat=sat)
        await self._double_spend(raw)
        await self._restart()
        await self._shows(before, "a reorg replaced a deposit")

    async def _coinbase(self) -> None:
        before = await self._start()
        await self._block(to=await self._own_address())
        raw = self._host.rpc(None, "getblock", self._host.rpc(None, "getbestblockhash"), 0)
        coinbase = parse_block(bytes.fromhex(raw)).transactions[0]
        sat = sum(each.sat for each in coinbase.outputs)
        self._ledger.moved_msat[HUB] += 1_000 * sat
        now = await self._hub.call("wallet")
        expect(
            now["immature_sat"] - before["immature_sat"] == sat, "does not show a new coinbase as immature"
        )
        listed = (each["txid"] for each in (await self._coins()).values())
        expect(coinbase.txid[::-1].hex() not in listed, "lists an immature coinbase as spendable")

    async def _withdrawal(self) -> None:
        """To two addresses, as it was quoted, and once for one idempotency key."""
        before, feerate_per_kw = await self._start(), self._draw.randint(*FEERATES_PER_KW)
        own, other = await self._payee_address(), (await self._payer.call("newaddress"))["address"]
        self._ledger.withdrawals[other] = self._payer.name
        outputs = {address: self._draw.randint(*AMOUNTS_SAT) for address in (own, other)}
        order = {"outputs": outputs, "feerate_per_kw": feerate_per_kw}
        quoted_sat = (await self._hub.call("withdrawfee", **order))["fee_sat"]
        spend = self._spend((await self._hub.call("withdrawmany", key=own, **order))["txid"])
        _check_paid(spend, outputs)
        _check_feerate([spend], feerate_per_kw, has_change=len(spend.tx.outputs) > len(outputs))
        expect(
            not self._is_builtin or spend.fee_sat == quoted_sat,
            f"quoted {quoted_sat} sat, and paid {spend.fee_sat}",
        )
        await self._restart()
        again = await self._hub.call("withdrawmany", key=own, **order)
        expect(again["txid"] == spend.txid, "withdrew twice with one idempotency key")
        await self._shows(before, "a withdrawal", confirmed_sat=-sum(outputs.values()) - spend.fee_sat)

    async def _chosen_coins(self) -> None:
        """A Taproot UTXO by name; then its change, which has no confirmation."""
        await self._start()
        address = (await self._hub.call("newaddress", address_type="bech32m"))["address"]
        txid, raw = await self._deposit(REFILL_SAT, address)
        await self._block(raw)
        chosen, feerate_per_kw = (
            [each for each in await self._coins() if each.startswith(txid)],
            FEERATES_PER_KW[0],
        )
        outputs = {await self._payee_address(): AMOUNTS_SAT[0]}
        quoting = self._hub.call("withdrawfee", outputs=outputs, coins=chosen, min_confirmations=2)
        await refused(quoting, "a UTXO with fewer than min_confirmations")
        parent, _ = await self._withdraw(AMOUNTS_SAT[0], feerate_per_kw, coins=chosen, min_confirmations=1)
        expect(parent.coins == set(chosen), "spent other UTXOs than the chosen ones")
        _check_feerate([parent], feerate_per_kw)
        coins = await self._coins()
        change = max(
            (each for each in coins if each.startswith(parent.txid)), key=lambda each: coins[each]["sat"]
        )
        child, _ = await self._withdraw(AMOUNTS_SAT[0], FEERATES_PER_KW[1], coins=[change])
        if self._is_builtin:
            _check_feerate([parent, child], FEERATES_PER_KW[1])

    async def _small_change(self) -> None:
        """Change that is worth its output is kept, and what would be dust goes to the miner."""
        feerate_per_kw = 1_000
        for change_sat in (1_000, 100):
            txid, raw = await self._deposit(AMOUNTS_SAT[0], (await self._hub.call("newaddress"))["address"])
            await self._block(raw)
            coins = [each for each in await self._coins() if each.startswith(txid)]
            amount_sat = AMOUNTS_SAT[0] - ONE_OUTPUT_WEIGHT - CHANGE_WEIGHT - change_sat
            spend, _ = await self._withdraw(amount_sat, feerate_per_kw, coins=coins)
            if change_sat > DUST_SAT:
                _check_feerate([spend], feerate_per_kw)

    async def _eviction(self) -> None:
        """The mempool drops a withdrawal and its replacement. The newer one keeps its inputs, and is sent again."""
        await self._start()
        # to the hub itself: a payee's wallet would send it again too
        order = {"address": await self._own_address(), "amount_sat": AMOUNTS_SAT[0]}
        old = self._spend(
            (await self._hub.call("withdraw", feerate_per_kw=FEERATES_PER_KW[0], **order))["txid"]
        )
        new = self._spend(
            (await self._hub.call("rbf", txid=old.txid, feerate_per_kw=2 * FEERATES_PER_KW[0]))["txid"]
        )
        trace = ((0, EVICTING_PER_KW), (10, EVICTING_PER_KW))
        await self._chain.follow_fees(schedule(trace, 0.5, EstimatorModel(), self._draw))
        try:
            await self._mine(1)
            await self._restart()
            outputs = {await self._payee_address(): AMOUNTS_SAT[0]}
            taken = (await self._hub.call("withdrawfee", outputs=outputs))["coins"]
            expect(new.coins.isdisjoint(taken), "selects the input of an evicted withdrawal")
        finally:
            await self._chain.follow_fees(())
        for _ in range(3):
            await self._mine(1)
            await asyncio.sleep(NOTICE_S)
        if not self._is_builtin:  # bitcoind decides what it sends again
            return
        expect(not self._host.is_confirmed(old.txid), "sent a replaced version of a withdrawal again")
        if not self._host.is_confirmed(new.txid):
            raise CallFailed("an evicted withdrawal was not sent again")

    async def _lease(self) -> None:
        await self._start()
        outputs = {await self._payee_address(): self._draw.randint(*AMOUNTS_SAT)}
        (coin, *_) = (await self._hub.call("withdrawfee", outputs=outputs))["coins"]
        await self._hub.call("lease", coin=coin, holder="one", for_s=3_600)
        await self._restart()
        expect((await self._coins())[coin]["lease"], "has forgotten a lease after a restart")
        await refused(
            self._hub.call("release", coin=coin, holder="other"), "the release of another holder's lease"
        )
        await refused(
            self._hub.call("withdrawfee", outputs=outputs, coins=[coin]), "a leased UTXO as an input"
        )
        taken = (await self._hub.call("withdrawfee", outputs=outputs))["coins"]
        expect(coin not in taken, "selects a leased UTXO")
        await self._hub.call("lease", coin=coin, holder="one", for_s=1)
        await asyncio.sleep(2.0)
        await self._hub.call("withdrawfee", outputs=outputs, coins=[coin])

    async def _rbf(self) -> None:
        before, sat, (low, high) = await self._start(), self._draw.randint(*AMOUNTS_SAT), FEERATES_PER_KW
        old, address = await self._withdraw(sat, low)
        order = {"txid": old.txid, "feerate_per_kw": high}
        await refused(self._hub.call("rbf", max_fee_sat=2 * old.fee_sat, **order), "an RBF above max_fee_sat")
        await refused(self._hub.call("abandon", txid=old.txid), "`abandon` of a transaction in the mempool")
        less_fee = self._draw.random() < 0.3
        new = self._spend((await self._hub.call("rbf", less_fee=less_fee, **order))["txid"])
        paid_sat = sat - (new.fee_sat - old.fee_sat if less_fee else 0)
        expect(new.coins >= old.coins, "a replacement leaves out an input, so that both versions can confirm")
        _check_paid(new, {address: paid_sat})
        _check_feerate([new], high)
        await self._shows(before, "an RBF", confirmed_sat=-paid_sat - new.fee_sat)
        await self._block(old.tx.raw.hex())  # a miner who has not seen the replacement
        await self._shows(before, "a replaced version confirmed", confirmed_sat=-sat - old.fee_sat)

    async def _cpfp(self) -> None:
        await self._start()
        parent, _ = await self._withdraw(AMOUNTS_SAT[0], FEERATES_PER_KW[0])
        coins = await self._coins()
        change = [each for each in coins if each.startswith(parent.txid)]
        coin = max(change, key=lambda each: coins[each]["sat"], default="")
        for feerate_per_kw in (FEERATES_PER_KW[1] // 4, FEERATES_PER_KW[1] // 2):
            order = {"coin": coin, "feerate_per_kw": feerate_per_kw}
            await refused(
                self._hub.call("cpfp", max_fee_sat=parent.fee_sat, **order), "a CPFP above max_fee_sat"
            )
            child = self._spend((await self._hub.call("cpfp", **order))["txid"])
            _check_feerate([parent, child], feerate_per_kw)

    async def _withdraw_all(self) -> None:
        """It leaves the anchor reserve, and dust that others have sent."""
        dust_txid, raw = await self._deposit(DUST_SAT)
        await self._block(raw)
        before, feerate_per_kw = await self._start(), self._draw.randint(*FEERATES_PER_KW)
        anchors = sum(each["type"] == "anchors" for each in await self._hub.call("channels"))
        reserve_sat = min(MAX_RESERVE_SAT, RESERVE_SAT * anchors)
        refills = [await self._own_address() for _ in range(3)]
        address, free_sat = await self._payee_address(), before["confirmed_sat"] - reserve_sat
        order = {"address": address, "feerate_per_kw": feerate_per_kw}
        try:
            await refused(
                self._hub.call("withdraw", amount_sat=free_sat, **order), "a fee out of the anchor reserve"
            )
            spend = self._spend((await self._hub.call("withdraw", **order))["txid"])
            left_sat = before["confirmed_sat"] - spend.paid_sat(address) - spend.fee_sat
            expect(left_sat >= reserve_sat, f"left {left_sat} sat of an anchor reserve of {reserve_sat}")
            if self._is_builtin:
                expect(left_sat >= reserve_sat + DUST_SAT, "counts a dust deposit towards its anchor reserve")
                expect(not any(each.startswith(dust_txid) for each in spend.coins), "spent a dust deposit")
            await self._open_beyond_the_reserve()
        finally:
            for each in refills:
                await self._block((await self._deposit(REFILL_SAT, each))[1])

    async def _open_beyond_the_reserve(self) -> None:
        """The new channel needs its share of the reserve too, and no funding pays more than half of it in fees."""
        await self._block((await self._deposit(AMOUNTS_SAT[1]))[1])
        free_sat = (await self._start())["free_sat"]
        for funding_sat, feerate_per_kw, what in (
            (free_sat - RESERVE_SAT // 2, FEERATES_PER_KW[0], "a funding out of the anchor reserve"),
            (AMOUNTS_SAT[0], 60_000, "a funding whose fee is more than half of it"),
        ):
            order = {"funding_sat": funding_sat, "feerate_per_kw": feerate_per_kw, "announce": False}
            await refused(self._hub.call("open", node_id=self._payee.node_id, **order), what)


def _check_paid(spend: WalletSpend, outputs: Mapping[str, int]) -> None:
    for address, sat in outputs.items():
        expect(spend.paid_sat(address) == sat, f"paid {spend.paid_sat(address)} sat instead of {sat}")


def _check_feerate(package: Sequence[WalletSpend], feerate_per_kw: int, *, has_change: bool = True) -> None:
    weight, fee_sat = sum(each.tx.weight for each in package), sum(each.fee_sat for each in package)
    spare = SPARE_WEIGHT * sum(1 + len(each.tx.inputs) for each in package)
    rest_sat = 0 if has_change else LEAST_CHANGE_SAT + CHANGE_WEIGHT * feerate_per_kw // 1_000
    expect(
        weight * feerate_per_kw // 1_000
        <= fee_sat
        <= (weight + spare) * feerate_per_kw // 1_000 + len(package) + rest_sat,
        f"paid {fee_sat} sat for {weight} WU, and was asked for {feerate_per_kw} sat/kw",
    )
