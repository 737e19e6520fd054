"""What a peer without channels can ask of an LSP, and what it is told."""

from lsp_line import AMOUNT_MSAT, request, with_an_lsp
from world_line import elapse

from node.backend.lsp.orders import MAX_PER_CLIENT
from node.backend.lsp.transport import BURST
from node.backend.store.tables import LSP_ORDERS
from node.peer.transport import MAX_MESSAGE_SIZE
from node.wire.codec import Unknown
from node.wire.features import Feature, Features


async def quote_of(line, name="carol", **params):
    (quote,) = (await line.call("lsps2.get_info", name, **params))["opening_fee_params_menu"]
    return quote


async def buy(line, quote, name="carol", size=AMOUNT_MSAT):
    return await line.call("lsps2.buy", name, opening_fee_params=quote, payment_size_msat=str(size))


def is_lsp(line, name):
    return Features.from_bytes(line.nodes[name].backend.features).supports(Feature.OPTION_SUPPORTS_LSPS)


@with_an_lsp(lsps1=False, tokens=("one", "two"))
async def test_each_bad_request_gets_its_code(line):
    # blip50.feature.client, blip52.info.token, blip52.buy.promise, blip52.buy.size
    # blip50.message.parse, blip50.error.codes, blip50.error.unrecognized, blip50.protocols.list
    assert (is_lsp(line, "bob"), is_lsp(line, "carol")) == (True, False)
    assert await line.call("lsps0.list_protocols") == {"protocols": [2]}
    assert (await line.call("lsps1.get_info"))["code"] == -32_601
    error = await line.call("lsps2.get_info", token="two", colour="red")
    assert (error["code"], error["data"]["unrecognized"]) == (-32_602, ["colour"])
    for token in ({}, {"token": "three"}):
        assert (await line.call("lsps2.get_info", **token))["code"] == 200
    broken = [
        b"",
        b"{",
        b"[]",
        b"{} {}",
        b"{}\0",
        b'{"id":"\xff"}',
        b'{"a":' + b"[" * 5_000,
        b'{"jsonrpc":"2.0"}',
    ]
    answers = await line.say([b'{"error":1}', *broken], answers=len(broken))
    assert [(each["id"], each["error"]["code"]) for each in answers] == [(None, -32_700)] * len(broken)

    quote = await quote_of(line, token="two")
    assert (await buy(line, quote | {"min_fee_msat": "1"}))["code"] == 201
    assert (await buy(line, quote, "alice"))["code"] == 201
    assert [(await buy(line, quote, size=size))["code"] for size in (9_999_999, 2**64, -1)] == [
        202,
        203,
        -32_602,
    ]
    as_ldk_writes_it = quote | {"valid_until": quote["valid_until"].replace(".000", "")}
    assert (await buy(line, as_ldk_writes_it))["lsp_cltv_expiry_delta"] == 80


@with_an_lsp(valid_s=20, max_orders=MAX_PER_CLIENT + 1)
async def test_orders_are_limited_and_deleted_after_their_expiry(line):
    quote, other = await quote_of(line), await quote_of(line, "alice")
    assert [(await buy(line, quote)).get("code") for _ in range(MAX_PER_CLIENT + 1)][-2:] == [None, 1]
    assert [(await buy(line, other, "alice")).get("code") for _ in range(2)] == [None, 1]
    await elapse(20)
    assert set(await line.states()) == {"expired"}
    assert (await buy(line, quote))["code"] == 201
    await elapse(7)
    assert (await line.states(), LSP_ORDERS.all.read(line.nodes["bob"].backend.store)) == ([], [])


@with_an_lsp()
async def test_a_flood_of_requests_is_refused_then_dropped_and_others_are_served(line):
    flood = [request("lsps0.list_protocols", {})] * int(4 * BURST)
    answers = await line.say(flood, "alice", answers=2 * BURST)
    assert sum("result" in each for each in answers) < BURST + 5
    assert {each["error"]["code"] for each in answers if "error" in each} == {-32_000}
    assert len(answers) < 2 * BURST + 5
    assert await line.call("lsps0.list_protocols") == {"protocols": [1, 2]}


@with_an_lsp()
async def test_an_error_that_quotes_the_request_fits_a_message(line):
    unprintable = b"\x7f" * 16_000  # each is quoted as five bytes
    (answer,) = await line.say([b'{"jsonrpc":"%s","id":1,"method":"x"}' % unprintable])
    assert answer["error"]["code"] == -32_700
    assert await line.call("lsps0.list_protocols") == {"protocols": [1, 2]}


@with_an_lsp()
async def test_a_message_that_is_too_large_ends_its_own_session_alone(line):
    bob = line.nodes["bob"].backend
    session_of = bob.switchboard.session_of
    with_alice = session_of(line.id("alice"))
    session_of(line.id("carol")).post(bob.journal, Unknown(40_001, bytes(MAX_MESSAGE_SIZE - 1)))
    await line.until(lambda: session_of(line.id("carol")) is None)
    assert session_of(line.id("alice")) is with_alice
