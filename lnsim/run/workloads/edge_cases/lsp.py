"""Edge cases of the hub as an LSP: quotes, JIT channels (LSPS2), prepaid channels (LSPS1) and offline wallets."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, cast

import msgspec
from msgspec.structs import replace

from lnsim.process.api_client import CallFailed
from lnsim.run.workloads.edge_cases.suite import (
    FINAL_BLOCKS,
    PAY_TIMEOUT_S,
    Case,
    EdgeCaseSuite,
    View,
    at_rest,
    expect,
    is_calm,
    refused,
    settled,
)
from lnsim.scenario.stage import PeerNode
from lnsim.scenario.workloads import HUB
from node.config.lsp import LspConfig
from node.schema.payments import PaymentOutcome

SMALL_MSAT, LARGE_MSAT = (20_000_000, 30_000_000), (250_000_000, 350_000_000)  # of a first payment
LATER_MSAT = 1_234_567
FUNDING_WEIGHT = 600  # a little less than one input, the channel and change
WAIT_S = 3.0  # in which the hub would have opened a channel, or settled a payment
UNPUBLISHED_S = 6.0  # longer than between two of its looks into the mempool
PARTS_TIMEOUT_S = 90.0  # bLIP 52: how long the parts of a first payment wait
RELEASE_BLOCKS = 12  # the manual's: so near its expiry no forward waits for a wallet
MIN_HOLD_S, NOTICE_S = 4.0, 0.5
GONE_S = 6.0  # until then, forwards wait for any peer whose connection has ended
MAX_BROADCASTS = 10
BROADCASTS = ("sendrawtransaction", "submitpackage")


class LspOrderCases(EdgeCaseSuite):
    @property
    def _config(self) -> LspConfig:
        return msgspec.convert(self._stage.scenario.topology.cluster.backend["lsp"], LspConfig)

    @property
    def _token(self) -> str:
        return next(iter(self._config.tokens), "")

    async def _client(self, number: int) -> PeerNode:
        client = self._context.whole(self._spec.clients)[number]
        await self._connect(client)
        return client

    async def _ask(self, client: PeerNode, method: str, **params: Any) -> View:
        answer: View = await client.call("lsps", node_id=self._stage.hub_id, method=method, params=params)
        return answer

    async def _quote(self, client: PeerNode) -> View:
        menu = await self._ask(client, "lsps2.get_info", token=self._token)
        quote: View = menu["opening_fee_params_menu"][0]
        return quote

    async def _fee_msat(self, client: PeerNode, amount_msat: int) -> int:
        """By bLIP 52's formula."""
        least_msat = int((await self._quote(client))["min_fee_msat"])
        return max(least_msat, (amount_msat * self._config.fee_ppm + 999_999) // 1_000_000)

    async def _jit_invoice(self, client: PeerNode, amount_msat: int) -> tuple[View, View]:
        """The client's invoice, and the hub's order."""
        made = await client.call(
            "lsp_invoice",
            node_id=self._stage.hub_id,
            amount_msat=amount_msat,
            max_fee_msat=amount_msat,
            token=self._token,
        )
        self._ledger.withheld_msat[made["payment_hash"]] = made["fee_msat"]
        return made, (await self._hub.call("lsp_orders", node_id=client.node_id))[0]

    async def _prepaid_order(self, client: PeerNode, capacity_sat: int, **changes: Any) -> View:
        order = {
            "lsp_balance_sat": str(capacity_sat),
            "client_balance_sat": "0",
            "required_channel_confirmations": 0,
            "funding_confirms_within_blocks": 6,
            "channel_expiry_blocks": 144,
            "announce_channel": False,
            "token": self._token,
        }
        return await self._ask(client, "lsps1.create_order", **order | changes)

    async def _order(self, order: View) -> View:
        """As the hub has it now."""
        orders: list[View] = await self._hub.call("lsp_orders")
        found = [each for each in orders if each["order_id"] == order["order_id"]]
        expect(found, f"has forgotten order {order['order_id']}")
        return found[0]

    async def _has_channel(self, order: View) -> bool:
        return (await self._order(order))["channel_id"] is not None

    async def finish(self) -> None:
        """Nobody could pay a client whose channel is reserved for an unpaid order."""
        for order in await self._hub.call("lsp_orders"):
            if order["channel_id"] is not None:
                self._ledger.opened.add(order["channel_id"])
            if order["channel_id"] is not None and order["state"] != "paid":
                self._ledger.closed.add(order["channel_id"])
                with suppress(CallFailed):  # it is closing already
                    await self._hub.call("close", channel_id=order["channel_id"])


class LspCases(LspOrderCases):
    def cases(self) -> Sequence[Case]:
        return (
            self._quotes,
            self._invalid_orders,
            self._jit_channel,
            self._jit_in_parts,
            self._prepaid_channel,
        )

    async def _quotes(self) -> None:
        client, other, config = await self._client(0), await self._client(1), self._config
        quote, per_kw = await self._quote(client), (await self._hub.call("feerate"))["feerate_per_kw"]
        least_msat = max(config.min_fee_msat, per_kw * FUNDING_WEIGHT * config.chain_fee_percent // 100)
        expect(
            int(quote["min_fee_msat"]) >= least_msat and quote["proportional"] == config.fee_ppm,
            f"quotes {quote['min_fee_msat']} msat and {quote['proportional']} ppm, for {least_msat} and {config.fee_ppm}",
        )
        size, low, high = (
            SMALL_MSAT[0],
            int(quote["min_payment_size_msat"]),
            int(quote["max_payment_size_msat"]),
        )
        for buyer, changes, size_msat, what in (
            (client, {"min_fee_msat": "1"}, size, "a quote with another fee"),
            (client, {"proportional": 1}, size, "a quote with another rate"),
            (client, {"valid_until": "2100-01-01T00:00:00.000Z"}, size, "a quote with another expiry"),
            (other, {}, size, "the quote of another client"),
            (client, {}, low - 1, "a payment below its quote's minimum"),
            (client, {}, high + 1, "a payment above its quote's maximum"),
        ):
            order = {"opening_fee_params": quote | changes, "payment_size_msat": str(size_msat)}
            await refused(self._ask(buyer, "lsps2.buy", **order), what)
        invoice = {"node_id": self._stage.hub_id, "amount_msat": size, "token": self._token}
        buying = client.call("lsp_invoice", max_fee_msat=await self._fee_msat(client, size) - 1, **invoice)
        await refused(buying, "a quote above max_fee_msat")
        if config.tokens:
            await refused(
                self._ask(client, "lsps2.get_info", token=f"not {config.tokens[0]}"), "a wrong token"
            )

    async def _invalid_orders(self) -> None:
        client, other, config = await self._client(2), await self._client(0), self._config
        size_sat = config.min_channel_sat
        await refused(self._prepaid_order(client, size_sat - 1), "an order below min_channel_sat")
        await refused(
            self._prepaid_order(client, config.max_channel_sat + 1), "an order above max_channel_sat"
        )
        await refused(self._prepaid_order(client, size_sat, client_balance_sat="1"), "an order with a push")
        if config.tokens:
            await refused(self._prepaid_order(client, size_sat, token=""), "an order without a token")
        order = await self._prepaid_order(client, size_sat)
        asking = self._ask(other, "lsps1.get_order", order_id=order["order_id"])
        await refused(asking, "a request for the order of another client")

    async def _jit_channel(self) -> None:
        client, amount_msat = await self._client(0), self._draw.randint(*SMALL_MSAT)
        made, order = await self._jit_invoice(client, amount_msat)
        await self._restart()
        await self._connect(client)
        payment = self._begin(self._pay(self._payer.name, client.name, amount_msat, made["bolt11"]))
        await self._after_broadcast(client, order, payment)
        await self._check_jit(client, made, order, amount_msat)
        if self._config.hold_s >= MIN_HOLD_S:
            await self._offline(client)

    async def _jit_in_parts(self) -> None:
        client, amount_msat = await self._client(1), self._draw.randint(*LARGE_MSAT)
        made, order = await self._jit_invoice(client, amount_msat)
        expiry, first_msat = await self._height() + FINAL_BLOCKS, self._draw.randint(1, 9) * amount_msat // 10
        offers = [
            await self._for_invoice(client.name, made["bolt11"], msat, expiry, order["alias"])
            for msat in (first_msat, amount_msat - first_msat)
        ]

        short = replace(offers[0], cltv_expiry=offers[0].cltv_expiry - 1, total_msat=amount_msat)
        short = replace(short, hops=(replace(short.hops[0], cltv_expiry=short.cltv_expiry), short.hops[1]))
        short = replace(short, session_key=self._draw.randbytes(32).hex())
        await self._ended(
            self._begin(self._send(client.name, short)), "keeps a part whose CLTV delta is too small"
        )

        async def part(number: int) -> View:
            offer = replace(offers[number], total_msat=amount_msat)
            result: View = await self._payer.call("offer", **msgspec.to_builtins(offer))
            return result

        async def both() -> View:
            first = asyncio.create_task(part(0))
            await asyncio.sleep(WAIT_S)
            is_early = any(each["channel_id"] for each in await client.call("channels"))
            results = [await part(1), await first]
            result = max(results, key=lambda each: each["status"] != "settled")
            self._ledger.book(self._payer.name, client.name, amount_msat, cast(PaymentOutcome, result))
            return result | {"is_early": is_early}

        result = await self._ended(
            self._begin(both()), "keeps the parts of a first payment", 2 * PARTS_TIMEOUT_S
        )
        expect(not result.get("is_early"), "opened a JIT channel for a part of its payment")
        settled(result)
        await self._check_jit(client, made, order, amount_msat)

    async def _after_broadcast(self, client: PeerNode, order: View, payment: asyncio.Task[View]) -> None:
        """While bitcoind takes no funding, nothing is charged for it."""
        with self._host.rpc_errors(1.0, BROADCASTS):
            await asyncio.wait([payment], timeout=UNPUBLISHED_S)
            if payment.done() and payment.result()["status"] == "settled":
                channel_id = (await self._order(order))["channel_id"]
                txids = [
                    c["funding_txid"]
                    for c in await self._hub.call("channels")
                    if c["channel_id"] == channel_id
                ]
                in_mempool = self._host.rpc(None, "getrawmempool")
                expect(
                    txids and txids[0] in in_mempool, "charged for a channel whose funding is not published"
                )
        for _ in range(MAX_BROADCASTS):
            if not payment.done():
                await self._connect(client)  # without a channel it does not come back by itself
                await self._mine(1)  # at which the hub broadcasts again
                await asyncio.wait([payment], timeout=2 * UNPUBLISHED_S)
        settled(await self._ended(payment, "keeps the payment for a channel"))

    async def _check_jit(self, client: PeerNode, made: View, order: View, amount_msat: int) -> None:
        await at_rest(self._context)
        fee_msat, order = await self._fee_msat(client, amount_msat), await self._order(order)
        got_msat = (await client.call("received", payment_hash=made["payment_hash"]))["received_msat"]
        expect(
            got_msat == amount_msat - fee_msat,
            f"withheld {amount_msat - got_msat} msat for a fee of {fee_msat}",
        )
        expect(
            (order["state"], order["paid_msat"]) == ("paid", fee_msat),
            f"shows an order as {order['state']} with {order['paid_msat']} msat, and it has paid {fee_msat}",
        )
        wanted_sat = max(self._config.min_channel_sat, -(-2 * amount_msat // 1_000))
        expect(
            order["capacity_sat"] == wanted_sat, f"opened {order['capacity_sat']} sat instead of {wanted_sat}"
        )
        await self._mine(1)
        settled(await self._pay(self._payer.name, client.name, LATER_MSAT, await self._invoice(client)))

    async def _invoice(self, node: PeerNode) -> str:
        return str((await node.call("invoice", amount_msat=LATER_MSAT))["bolt11"])

    async def _offline(self, client: PeerNode) -> None:
        """A forward waits for a wallet that is back in time; not beyond `hold_s`, near its expiry, or for a public peer."""
        hold_s, loop = self._config.hold_s, asyncio.get_running_loop()
        async with self._pay_while_offline(client, FINAL_BLOCKS) as payment:
            await asyncio.sleep(hold_s / 2)
        settled(await self._ended(payment, "holds a forward for a wallet that is back"))
        async with self._pay_while_offline(client, FINAL_BLOCKS) as payment:
            await self._ended(payment, "holds a forward for an offline wallet beyond hold_s", hold_s)
        for node, blocks, what in (
            (client, RELEASE_BLOCKS + 1, f"until {RELEASE_BLOCKS} blocks before its expiry"),
            (self._payee, FINAL_BLOCKS, "for the peer of an announced channel"),
        ):
            async with self._pay_while_offline(node, blocks) as payment:
                held_s = loop.time() + hold_s
                await asyncio.sleep(NOTICE_S)
                await self._mine(1)
                await self._ended(payment, f"holds a forward {what}", hold_s)
                expect(loop.time() < held_s or not is_calm(self._context), f"holds a forward {what}")

    @asynccontextmanager
    async def _pay_while_offline(self, node: PeerNode, blocks: int) -> AsyncIterator[asyncio.Task[View]]:
        """A payment to the node, which is offline meanwhile."""
        invoice, expiry = await self._invoice(node), await self._height() + blocks
        offer = await self._for_invoice(node.name, invoice, LATER_MSAT, expiry)
        await at_rest(self._context)
        await node.call("fall_silent")
        try:
            await asyncio.sleep(GONE_S)
            yield self._begin(self._send(node.name, offer))
        finally:
            await self._reconnect(node)

    async def _prepaid_channel(self) -> None:
        """Its client is away when the payment comes."""
        client, capacity_sat = await self._client(2), self._draw.randint(300_000, 900_000)
        fee_sat = -(-await self._fee_msat(client, 1_000 * capacity_sat) // 1_000)
        order = await self._prepaid_order(client, capacity_sat)
        invoice = order["payment"]["bolt11"]
        asked_msat = (await self._payer.call("decode", bolt11=invoice["invoice"]))["amount_msat"]
        expect(
            asked_msat == 1_000 * fee_sat == 1_000 * int(invoice["order_total_sat"]),
            f"asks {asked_msat} msat for a channel that costs {fee_sat} sat",
        )
        await client.call("fall_silent")
        try:
            payment = self._begin(self._pay(self._payer.name, HUB, asked_msat, invoice["invoice"]))
            await asyncio.wait([payment], timeout=WAIT_S)
            is_paid = payment.done() and payment.result()["status"] == "settled"
            expect(not is_paid, "charged for a channel while its client is offline")
        finally:
            await self._reconnect(client)
        await self._after_broadcast(client, order, payment)
        await self._mine(3)
        await asyncio.sleep(WAIT_S)
        shown = await self._ask(client, "lsps1.get_order", order_id=order["order_id"])
        capacities = [each["capacity_sat"] for each in await client.call("channels")]
        expect(capacities == [capacity_sat], f"opened {capacities} sat for an order of {capacity_sat}")
        expect(shown["order_state"] == "COMPLETED", f"shows a paid order as {shown['order_state']}")


class LspExpiryCases(LspOrderCases):
    """It moves the clocks by `valid_s`, which is ten minutes at least."""

    def cases(self) -> Sequence[Case]:
        return (self._unpaid_orders,)

    async def _unpaid_orders(self) -> None:
        client, other, payer = await self._client(3), await self._client(2), self._payer.name
        amount_msat, loop = self._draw.randint(*SMALL_MSAT), asyncio.get_running_loop()
        quote, prepaid = (
            await self._quote(other),
            await self._prepaid_order(other, self._config.min_channel_sat),
        )
        late, late_order = await self._jit_invoice(other, amount_msat)
        made, order = await self._jit_invoice(client, amount_msat)
        second, second_order = await self._jit_invoice(client, amount_msat)
        expired_s, expiry = loop.time() + self._config.valid_s, await self._height() + FINAL_BLOCKS
        await client.call("cancel", payment_hash=made["payment_hash"])
        await self._unpaid(self._pay(payer, client.name, amount_msat, made["bolt11"]), "a cancelled invoice")
        if not await self._has_channel(order):
            raise CallFailed("no JIT channel was opened")
        await self._reserved(client, amount_msat)
        offer = await self._for_invoice(
            client.name, second["bolt11"], amount_msat, expiry, second_order["alias"]
        )
        payment = self._begin(self._send(client.name, offer))
        await self._ended(payment, "keeps a first payment beyond its deadline", PARTS_TIMEOUT_S)
        expect(
            not await self._has_channel(second_order),
            "opened a second JIT channel for a client that owes one",
        )
        await other.call("fall_silent")
        try:
            invoice = prepaid["payment"]["bolt11"]
            paying = self._pay(payer, HUB, 1_000 * int(invoice["order_total_sat"]), invoice["invoice"])
            payment = self._begin(paying)
            await asyncio.sleep(WAIT_S)
            await self._skip(expired_s - loop.time())
            await asyncio.sleep(WAIT_S)
            result = await self._ended(payment, "keeps the payment of an expired order")
            expect(result["status"] != "settled", "charged for an order that has expired")
        finally:
            await self._reconnect(other)
        size = {"opening_fee_params": quote, "payment_size_msat": str(amount_msat)}
        await refused(self._ask(other, "lsps2.buy", **size), "an expired quote")
        offer = await self._for_invoice(other.name, late["bolt11"], amount_msat, expiry, late_order["alias"])
        await self._ended(self._begin(self._send(other.name, offer)), "keeps a payment for an expired order")
        expect(not await self._has_channel(late_order), "opened a JIT channel for an expired order")
        phases = [each["phase"] for each in await self._hub.call("channels", node_id=client.node_id)]
        expect("normal" not in phases, "keeps a JIT channel open whose order has expired unpaid")

    async def _reserved(self, client: PeerNode, amount_msat: int) -> None:
        """An unpaid channel carries nothing else."""
        what, invoice = (
            "an invoice over an unpaid JIT channel",
            await client.call("invoice", amount_msat=amount_msat),
        )
        await self._unpaid(self._pay(self._payer.name, client.name, amount_msat, invoice["bolt11"]), what)
        call = self._hub.call(
            "keysend", node_id=client.node_id, amount_msat=LATER_MSAT, timeout_s=PAY_TIMEOUT_S
        )
        await self._unpaid(
            self._book(HUB, client.name, LATER_MSAT, call), "a keysend over an unpaid JIT channel"
        )
