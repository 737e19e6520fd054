"""LNbits as it comes from PyPI, with this node as its LND: a shop is paid, and pays."""

from pathlib import Path

import pytest
import pytest_asyncio
from other_servers import server
from ports import free_port

from lnsim.process.waiting import wait_until

LNBITS = Path(__file__).parents[2] / ".peers" / "lnbits" / "bin" / "lnbits"
PAID_TIMEOUT_S = 30.0
NO_LOOKUPS = {
    "LNBITS_PRICE_AGGREGATOR_ENABLED": "false",
    "LNBITS_EXCHANGE_RATE_PROVIDERS": "[]",
    "LNBITS_EXTENSIONS_MANIFESTS": "[]",
    "LNBITS_WASM_EXTENSIONS_MANIFESTS": "[]",
}

pytestmark = [
    pytest.mark.tools,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(not LNBITS.exists(), reason="LNbits is missing: tests/lndapi/install.sh"),
]


class Shop:
    """An account at LNbits."""

    def __init__(self, session, keys):
        self._session, self._keys = session, keys

    async def ask(self, method, path, **fields):
        headers = {"X-Api-Key": self._keys["adminkey"]}
        async with self._session.request(method, path, headers=headers, json=fields or None) as response:
            answer = await response.json()
            assert response.status < 300, answer
            return answer

    async def balance_msat(self):
        return (await self.ask("GET", "/api/v1/wallet"))["balance"]


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=["REST", "gRPC"])
async def shop(stage, request):
    """Its server is told where tls.cert and a macaroon are, as its own documentation says, and nothing else of us."""
    port, name = free_port(), request.param
    macaroon, (host, _, rpc_port) = str(stage.macaroons / "admin.macaroon"), stage.rpc.partition(":")
    source = {
        "REST": {
            "LNBITS_BACKEND_WALLET_CLASS": "LndRestWallet",
            "LND_REST_ENDPOINT": stage.rest,
            "LND_REST_CERT": str(stage.certificate),
            "LND_REST_MACAROON": macaroon,
        },
        "gRPC": {
            "LNBITS_BACKEND_WALLET_CLASS": "LndWallet",
            "LND_GRPC_ENDPOINT": host,
            "LND_GRPC_PORT": rpc_port,
            "LND_GRPC_CERT": str(stage.certificate),
            "LND_GRPC_MACAROON": macaroon,
        },
    }
    settings = {
        **source[name],
        **NO_LOOKUPS,
        "LNBITS_DATA_FOLDER": str(stage.directory / f"lnbits-{name}"),
        "LNBITS_ADMIN_UI": "false",
        "HOST": "127.0.0.1",
        "PORT": str(port),
    }
    url, log = f"http://127.0.0.1:{port}", stage.directory / f"lnbits-{name}.log"
    (place,) = LNBITS.parents[1].glob(
        "lib/python3.*/site-packages"
    )  # it looks for its pages below where it runs
    async with (
        server([str(LNBITS)], place, log, settings, url, "/api/v1/health") as session,
        session.post("/api/v1/account", json={"name": "tea"}) as response,
    ):
        yield Shop(session, await response.json())


async def test_a_shop_is_paid_and_pays(stage, shop):
    made = await shop.ask("POST", "/api/v1/payments", out=False, amount=50_000, memo="a teapot")
    assert (await stage.alice.call("pay", bolt11=made["bolt11"], timeout_s=30))["status"] == "settled"

    async def has_money():
        """LNbits hears of it on its stream of invoices: nobody asks it to look."""
        return await shop.balance_msat() == 50_000_000

    await wait_until(has_money, PAID_TIMEOUT_S, "the payment in LNbits", pause_s=0.2)
    asked = await stage.alice.call("invoice", amount_msat=20_000_000, description="leaves")
    paid = await shop.ask("POST", "/api/v1/payments", out=True, bolt11=asked["bolt11"])
    assert paid["status"] == "success"
    assert (await stage.alice.call("received", payment_hash=asked["payment_hash"]))["paid"]
    assert await shop.balance_msat() == 30_000_000


async def test_a_payment_that_fails_gives_the_shop_its_money_back(stage, shop):
    before = await shop.balance_msat()
    asked = await stage.alice.call("invoice", amount_msat=1_000_000, expiry_s=1)
    await stage.alice.call("cancel", payment_hash=asked["payment_hash"])
    with pytest.raises(AssertionError):
        await shop.ask("POST", "/api/v1/payments", out=True, bolt11=asked["bolt11"])
    assert await shop.balance_msat() == before
