"""Ninety simulated days of a cluster with a standby: `profit` equals what the simulation counts without the node.

The simulation chooses every route, amount and fee, kills and starts the peers, and reads on-chain fees from the mempool.
"""

import math
import random
from collections import Counter

import pytest
from in_process_cli import exported, total
from town import Town, elapse
from wallets import rpc

from lnsim.chain.model import COIN
from lnsim.peers.hub import HUB
from lnsim.process.api_client import calls
from lnsim.scenario.model import ClusterSpec
from lnsim.scenario.workloads import BACKEND
from lnsim.stages.world.cluster import WorldCluster, WorldEnvironment
from lnsim.stages.world.loop import run
from node.backend.books import segments
from node.config.features import FeaturesConfig
from node.config.model import BackendConfig, BitcoindConfig, ChannelConfig
from node.schema.routes import RouteHop

DAY_S, YEAR_S = 86_400, 365 * 86_400
STEP_DAYS = 5
CAPACITY_SAT = {"ann": 4_000_000, "bob": 3_000_000, "cat": 2_000_000, "dan": 1_000_000}
OURS_SAT = {"ann": 2_500_000, "bob": 1_000_000, "cat": 1_200_000, "dan": 100_000}  # Dan opens his channel
COUNTED = (
    *("forwards_in", "in_msat", "assisted_msat", "forwards_out", "out_msat", "earned_msat"),
    *("liquidity_failures", "liquidity_failed_msat", "rebalanced_msat", "rebalance_fee_msat"),
    *("open_fee_msat", "splice_fee_msat", "close_fee_msat", "disconnections"),
)
SLACK_S = 120  # the steps between the skips take some seconds, in which connections come and go


class Season(Town):
    def __init__(self):
        super().__init__(tuple(CAPACITY_SAT), seed=5)
        self.chain.endow(dict.fromkeys((HUB, *CAPACITY_SAT), (6, 5_000_000)))
        config = BackendConfig(
            data_dir=str(self.world.directory / HUB),
            flush_interval_s=0.2,
            lease_s=10 * YEAR_S,  # a skip would end a shorter one
            bitcoind=BitcoindConfig(wallet=HUB),
            channels=ChannelConfig(minimum_depth=3),
            features=FeaturesConfig(splicing=True),
        )
        self.takeovers = []
        ground = WorldEnvironment(self.world, self.chain, lambda _: None, self.takeovers.append)
        spec = ClusterSpec(frontends=1, standby=True)
        self.cluster = WorldCluster(ground, HUB, "127.0.0.1:9735", spec, config)
        self.hub, self.draw = calls(self.cluster.api), random.Random(5)
        self.channel_ids, self.balance_msat, self.offline = {}, {}, set()
        self.events = []  # time, peer, figures
        self.skips = []  # start, end, the hub's balances and the offline peers; those of its own downtime are left out
        self.lives = {}

    def count(self, name, **figures):
        self.events.append((self.world.now(), name, figures))

    async def confirm(self):
        """Returns the fee of what was in the mempool, in msat."""
        await elapse(2)
        (entry,) = rpc(self.chain.node, "getrawmempool", True).values()
        self.mine(6)
        await elapse(3)
        return round(entry["fees"]["base"] * COIN) * 1_000

    async def build(self):
        await self.cluster.start()
        await self.back()
        for name, peer in self.citizens.items():
            peer.settings = {"features": {"splicing": True}}
            await peer.start()
            await peer.ask("connect", node_id=self.cluster.node_id, address=self.cluster.address)
            capacity_sat, ours_msat = CAPACITY_SAT[name], OURS_SAT[name] * 1_000
            if name == "dan":
                made = await peer.ask(
                    "open", node_id=self.cluster.node_id, funding_sat=capacity_sat, push_msat=ours_msat
                )
                await self.confirm()
            else:
                push_msat = capacity_sat * 1_000 - ours_msat
                made = await self.hub.open(
                    node_id=peer.node_id, funding_sat=capacity_sat, push_msat=push_msat
                )
                self.count(name, open_fee_msat=await self.confirm())
            self.channel_ids[name], self.balance_msat[name] = made["channel_id"], ours_msat
            self.lives[name] = [self.world.now(), math.inf]
        await self["ann"].ask("connect", node_id=self["bob"].node_id, address=self["bob"].address)
        await self["ann"].ask("open", node_id=self["bob"].node_id, funding_sat=2_000_000)
        await self.confirm()

    async def back(self):
        """Until a backend leads, and the running peers can use their channels."""

        async def is_back():
            running = [self[name] for name in self.balance_msat.keys() - self.offline]
            channels = [
                channel
                for peer in running
                for channel in await peer.ask("channels", node_id=self.cluster.node_id)
            ]
            return self.cluster.is_up(BACKEND) and all(channel["usable"] for channel in channels)

        await elapse(1)
        await self.until(is_back, "the cluster and its peers are back", 120)
        await elapse(0.5)

    async def hop(self, name, far_end, amount_msat, blocks):
        (channel,) = await self[name].ask("channels", node_id=self.cluster.node_id)
        return RouteHop(far_end, channel["short_channel_id"], amount_msat, self.chain.height + blocks)

    async def forward(self, payer, payee, amount_msat):
        fee_msat = amount_msat // 1_000 + self.draw.randrange(2_000, 9_000)
        invoice = await self[payee].ask("invoice", amount_msat=amount_msat)
        hops = [
            await self.hop(payer, self.cluster.node_id, amount_msat + fee_msat, 300),
            await self.hop(payee, self[payee].node_id, amount_msat, 150),
        ]
        secret = (await self[payer].ask("decode", bolt11=invoice["bolt11"]))["payment_secret"]
        paid = await self[payer].ask(
            "sendtoroute", payment_hash=invoice["payment_hash"], hops=hops, payment_secret=secret
        )
        if amount_msat > self.balance_msat[payee]:
            assert paid["status"] == "failed"
            self.count(payee, liquidity_failures=1, liquidity_failed_msat=amount_msat)
            return
        assert paid["status"] == "settled", paid
        self.count(payer, forwards_in=1, in_msat=amount_msat + fee_msat, assisted_msat=fee_msat)
        self.count(payee, forwards_out=1, out_msat=amount_msat, earned_msat=fee_msat)
        self.balance_msat[payer] += amount_msat + fee_msat
        self.balance_msat[payee] -= amount_msat

    async def rebalance(self, amount_msat):
        """From Ann's channel to Bob's. Its cost is what those two have earned."""

        async def earned_msat():
            return sum([(await self[name].ask("getinfo"))["forwards"]["fee_msat"] for name in ("ann", "bob")])

        before_msat, ids = await earned_msat(), self.channel_ids
        paid = await self.hub.rebalance(
            amount_msat=amount_msat, out_channel=ids["ann"], in_channel=ids["bob"]
        )
        assert paid["status"] == "settled", paid
        fee_msat = await earned_msat() - before_msat
        self.count("bob", rebalanced_msat=amount_msat, rebalance_fee_msat=fee_msat)
        self.balance_msat["ann"] -= amount_msat + fee_msat
        self.balance_msat["bob"] += amount_msat

    async def splice(self, name, amount_sat):
        await self.hub.splice(channel_id=self.channel_ids[name], amount_sat=amount_sat)
        self.count(name, splice_fee_msat=await self.confirm())
        self.balance_msat[name] += amount_sat * 1_000

    async def close_channel(self, name):
        """Each side pays for its own closing transaction. The hub's pays more, so it is the one that confirms."""
        await self.hub.close(channel_id=self.channel_ids[name], feerate_per_kw=2_000)
        dust_msat = 1_000 * bool(self.balance_msat[name] % 1_000)  # both sides' millisatoshis go to the miner
        self.count(name, close_fee_msat=await self.confirm() - dust_msat)
        self.mine(100)
        await elapse(3)
        del self.balance_msat[name]
        self.lives[name][1] = self.world.now()

    async def leave(self, name):
        self[name].kill()
        self.offline.add(name)
        self.count(name, disconnections=1)

    async def come_back(self, name):
        await self[name].start()
        self.offline.remove(name)
        await self.back()

    async def kill_leader(self, down_s):
        self.cluster.service(BACKEND).keep_down(down_s)
        self.cluster._database.until_s = 0.0  # its lease runs out
        await self.back()

    async def skip(self):
        await elapse(0.5)
        start_s = self.world.now()
        self.world.loop.skipped_s += STEP_DAYS * DAY_S
        self.skips.append((start_s, self.world.now(), dict(self.balance_msat), set(self.offline)))
        await elapse(10.5)  # every timer of the node runs
        await self.back()

    async def skip_while_down(self):
        await self.cluster.fail(2.0, 0, accept_older=False)
        self.cluster._database.until_s = 0.0
        self.world.loop.skipped_s += STEP_DAYS * DAY_S
        await elapse(2)
        await self.back()

    def check(self, report, since_s, until_s):
        names = {channel_id: name for name, channel_id in self.channel_ids.items()}
        rows = {names[row["channel_id"]]: row for row in report["channels"]}
        assert rows.keys() == {name for name, (_, closed_s) in self.lives.items() if closed_s > since_s}
        for name, row in rows.items():
            counted, observed_s, online_s, sat_s = Counter(), 0.0, 0.0, 0.0
            for time_s, whose, figures in self.events:
                if whose == name and since_s <= time_s < until_s:
                    counted.update(figures)
            for start_s, end_s, balances_msat, offline in self.skips:
                length_s = max(0, min(end_s, until_s) - max(start_s, since_s)) * (name in balances_msat)
                observed_s += length_s
                online_s += length_s * (name not in offline)
                sat_s += length_s * balances_msat.get(name, 0) / 1_000
            assert {field: row[field] for field in COUNTED} == {field: counted[field] for field in COUNTED}, (
                name
            )
            net_msat = counted["earned_msat"] - sum(counted[field] for field in COUNTED if "_fee_" in field)
            assert row["net_msat"] == net_msat, name
            assert row["peer_alias"] == name or name == "cat"  # who has left the graph with her only channel
            assert 0 <= row["observed_s"] - round(observed_s) < 4 * SLACK_S, name
            assert row["observed_s"] - row["uptime_s"] == pytest.approx(observed_s - online_s, abs=SLACK_S), (
                name
            )
            assert row["capital_sat"] == pytest.approx(sat_s / observed_s, rel=0.002), name
            opened_s, closed_s = self.lives[name]
            years = (min(closed_s, until_s, self.world.now()) - max(opened_s, since_s)) / YEAR_S
            rate = net_msat / 1_000 / (sat_s / observed_s) / years
            assert row["yield_ppm"] == pytest.approx(rate * 1e6, rel=0.003, abs=1), name
        assert not any(report["unattributed"].values())


async def live(season: Season):
    await season.build()
    began_s, draw = season.world.now(), season.draw
    plan = {
        5: lambda: season.leave("bob"),
        10: lambda: season.cluster.restart(BACKEND),
        15: lambda: season.come_back("bob"),
        20: lambda: season.splice("ann", 700_000),
        25: lambda: season.rebalance(150_000_000),
        30: lambda: season.kill_leader(5.0),
        35: lambda: season.leave("dan"),
        45: lambda: season.come_back("dan"),
        50: lambda: season.close_channel("cat"),
        55: lambda: season.cluster.restart("f1"),
        60: lambda: season.rebalance(80_000_000),
        65: lambda: season.splice("ann", 300_000),
        70: lambda: season.leave("dan"),
        80: lambda: season.kill_leader(5.0),
    }
    for day in range(0, 90, STEP_DAYS):
        await plan.get(day, season.back)()
        await season.back()
        online = sorted(season.balance_msat.keys() - season.offline)
        for _ in range(3):
            payer, payee = draw.sample(online, 2)
            await season.forward(
                payer, payee, draw.randrange(1_000_000, 5_000_000 if payee == "dan" else 60_000_000)
            )
        if "dan" in online and day % 15 == 0:
            await season.forward("ann", "dan", season.balance_msat["dan"] + 10_000_000)
        await (season.skip_while_down() if day == 40 else season.skip())
    assert len(season.takeovers) >= 2
    assert season.world.now() - began_s > 90 * DAY_S

    whole = await season.hub.profit(since_s=0)
    season.check(whole, 0, math.inf)
    for first_day, last_day in ((7.3, 61.9), (42.5, 77.7), (83.1, 84.2)):
        period = {"since_s": began_s + first_day * DAY_S, "until_s": began_s + last_day * DAY_S}
        season.check(await season.hub.profit(**period), *period.values())

    rows, figures = await exported(season.cluster.api.call), whole["total"]
    assert figures["earned_msat"] == 1_000 * total(rows, what="forwards")
    for field, what in (
        ("rebalance", "rebalanced"),
        ("open", "open"),
        ("splice", "splice"),
        ("close", "close"),
    ):
        assert figures[f"{field}_fee_msat"] == 1_000 * total(rows, "fee_sat", what) > 0
    (alarm,) = (alarm for alarm in await season.hub.alarms() if alarm["code"].startswith("peer_"))
    assert '("dan") has been offline for 20 days' in alarm["text"]

    with season.chain.bitcoinds[0].down():
        without = await season.hub.profit(since_s=0)
    assert without["ledger_error"]
    unknown = ("open_fee_msat", "splice_fee_msat", "close_fee_msat", "net_msat", "yield_ppm")
    assert without["total"] == figures | dict.fromkeys(unknown)


def test_the_figures_of_each_channel_equal_those_that_the_simulation_counted(monkeypatch):
    monkeypatch.setattr(segments, "SEGMENT_FORWARDS", 8)

    async def simulate():
        season = Season()
        try:
            await live(season)
            assert season.world.complaints == []
        finally:
            await season.cluster.stop()
            season.close()

    run(simulate())
