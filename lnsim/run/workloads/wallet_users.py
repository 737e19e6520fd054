"""Deposits, channel opens and a wallet migration as workloads. A peer's wallet stands for the world outside."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from lnsim.chain.chain_control import FIRST_TIP, burn_address
from lnsim.chain.model import COIN, in_coins
from lnsim.process.api_client import CallFailed, calls
from lnsim.run.context import RepeatingRunner, WorkloadRunner
from lnsim.run.host import HubHost, host_of
from lnsim.scenario import registry, rules
from lnsim.scenario import workloads as wl
from lnsim.scenario.metrics import COUNTS
from lnsim.scenario.model import FieldErrors, Scenario
from lnsim.scenario.network import wallet_kind
from lnsim.scenario.rules import Capability
from lnsim.scenario.stage import PeerNode
from lnsim.scenario.workloads import HUB
from node.bitcoin.transaction import txid_of
from node.schema.opening import ChannelRequest

FUNDS = ("wallet", "every_utxo", "psbt")
REPLACEMENT_FACTOR = 5  # times the feerate of what it replaces


@registry.workload
class DepositRunner(RepeatingRunner[wl.Deposit]):
    """Runs one `deposit` entry."""

    chance = "who pays"
    counters = tuple(f"deposits.{figure}" for figure in COUNTS["deposits"])
    capability = Capability.HOST_STATE

    @staticmethod
    def errors(workload: wl.Deposit, scenario: Scenario) -> FieldErrors:
        yield from rules.simulated_group(workload.group, scenario)

    async def _act(self) -> None:
        try:
            await self._deposit(self._draw.choice(self._context.whole(self._spec.group)).name)
        except CallFailed as error:
            self._recorder.fail(f"deposit: {error}")

    async def _deposit(self, payer: str) -> None:
        spec, host, hub = self._spec, host_of(self._stage), self._context.node(HUB)
        for _ in range(spec.unused_addresses + 1):
            address = (await calls(hub).newaddress())["address"]
        sat_per_vbyte = _lowest_sat_per_vbyte(host)
        txid, raw = signed_payment(host, payer, [], address, spec.amount_sat, sat_per_vbyte)
        self._ledger.deposits[txid] = payer, spec.amount_sat
        if spec.replaced_after_s is not None:
            host.rpc(None, "sendrawtransaction", raw)
            await asyncio.sleep(spec.replaced_after_s)
            if host.is_confirmed(txid):
                self._recorder.count("deposits.confirmed")
                return
            inputs = host.rpc(None, "decoderawtransaction", raw)["vin"]
            txid, raw = signed_payment(
                host, payer, inputs, address, spec.amount_sat, REPLACEMENT_FACTOR * sat_per_vbyte
            )
            self._ledger.deposits[txid] = payer, spec.amount_sat
            self._recorder.count("deposits.replaced")
        host.rpc(None, "generateblock", burn_address(FIRST_TIP), [raw])
        self._recorder.count("deposits.confirmed")


@registry.workload
class ChannelOpenRunner(RepeatingRunner[wl.Open]):
    """Runs one `open` entry."""

    chance = "with whom"
    counters = tuple(f"fundings.{figure}" for figure in COUNTS["fundings"])
    capability = Capability.HOST_STATE

    @staticmethod
    def errors(workload: wl.Open, scenario: Scenario) -> FieldErrors:
        yield from rules.simulated_group(workload.group, scenario)
        yield from rules.one_of("funds", workload.funds, FUNDS)
        if workload.funds == "psbt" and workload.capacity_sat is None:
            yield "capacity_sat", "an external wallet has to be told an amount; name one"

    async def _act(self) -> None:
        spec, peer = self._spec, self._draw.choice(self._context.whole(self._spec.group))
        self._ledger.has_funded = True
        try:
            await (self._by_psbt(peer) if spec.funds == "psbt" else self._by_wallet(peer))
        except CallFailed as error:
            self._recorder.count("fundings.refused")
            self._recorder.fail(f"open: {error}")

    async def _by_wallet(self, peer: PeerNode) -> None:
        spec, hub = self._spec, self._context.node(HUB)
        coins = await calls(hub).coins() if spec.funds == "every_utxo" else []
        await calls(hub).open(
            node_id=peer.node_id,
            funding_sat=spec.capacity_sat,
            announce=False,
            feerate_per_kw=spec.feerate_per_kw,
            coins=[f"{coin['txid']}:{coin['output']}" for coin in coins] or None,
        )
        self._recorder.count("fundings.sent")

    async def _by_psbt(self, peer: PeerNode) -> None:
        spec, hub, host = self._spec, self._context.node(HUB), host_of(self._stage)
        assert spec.capacity_sat is not None, "the file's check lets no other through"
        wanted = [ChannelRequest(peer.node_id, spec.capacity_sat, announce=False)]
        utxo = max(host.rpc(peer.name, "listunspent"), key=lambda each: each["amount"])
        first = max(_lowest_sat_per_vbyte(host), (spec.feerate_per_kw or 0) // 250)
        opens: list[tuple[str, str]] = []
        try:
            for sat_per_vbyte in (first, REPLACEMENT_FACTOR * first):
                opened = await calls(hub).openpsbt(channels=wanted)
                address = opened["outputs"][0]["address"] or ""
                txid, raw = signed_payment(host, peer.name, [utxo], address, spec.capacity_sat, sat_per_vbyte)
                self._ledger.deposits[txid] = peer.name, spec.capacity_sat
                opens.append((opened["open_id"], raw))
            while opens:
                await calls(hub).fundpsbt(open_id=opens[0][0], psbt=opens[0][1])
                del opens[0]
                self._recorder.count("fundings.sent")
        finally:
            for open_id, _ in opens:
                with suppress(CallFailed):  # it has ended by itself
                    await calls(hub).cancelpsbt(open_id=open_id)


@registry.workload
class WalletMigrationRunner(WorkloadRunner[wl.MigrateWallet]):
    """Runs one `migrate_wallet` entry."""

    capability = Capability.HOST_STATE

    @staticmethod
    def errors(workload: wl.MigrateWallet, scenario: Scenario) -> FieldErrors:
        if wallet_kind(scenario) != "bitcoind":
            yield "run", "the hub has the built-in wallet already; set topology.cluster.wallet_kind: bitcoind"

    async def run(self) -> None:
        await self._context.clock.until(self._spec.start_s)
        self._mark("wallet migration")
        self._ledger.has_migrated = True
        try:
            await calls(self._context.node(HUB)).migratewallet(feerate_per_kw=self._spec.feerate_per_kw)
        except CallFailed as error:
            self._recorder.fail(f"migrate_wallet: {error}")


def _lowest_sat_per_vbyte(host: HubHost) -> int:
    """The lowest whole feerate that the mempool accepts."""
    return int(host.rpc(None, "getmempoolinfo")["mempoolminfee"] * COIN // 1_000) + 1


def signed_payment(
    host: HubHost, wallet: str, utxos: Sequence[dict[str, Any]], address: str, sat: int, sat_per_vbyte: int
) -> tuple[str, str]:
    """The txid and the hex of a payment from these UTXOs, or from any confirmed ones. Raises CallFailed."""
    inputs = [{"txid": each["txid"], "vout": each["vout"]} for each in utxos]
    bare = host.rpc(None, "createrawtransaction", inputs, {address: in_coins(sat)})
    funded = host.rpc(wallet, "fundrawtransaction", bare, {"fee_rate": sat_per_vbyte, "minconf": 1})
    raw: str = host.rpc(wallet, "signrawtransactionwithwallet", funded["hex"])["hex"]
    return txid_of(bytes.fromhex(raw))[::-1].hex(), raw
