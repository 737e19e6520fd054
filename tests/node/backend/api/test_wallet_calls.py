"""Coins go where the operator wants them, but for those that closes need; and what is asked twice is done once."""

import asyncio

import pytest
from backend_bench import ask

from node.backend.books.idempotency import IdempotencyKeys
from node.backend.chain.bitcoind.chain_client import ChainUnavailable
from node.errors import AlreadyDone, Refused


async def test_what_closes_need_stays(bench):
    held = await ask(bench, "wallet")
    assert held["free_sat"] == held["confirmed_sat"] - held["kept_for_closes_sat"] > 0
    address = (await ask(bench, "newaddress"))["address"]
    with pytest.raises(Refused, match=rf"amount_sat: .* 1 to {held['free_sat']}"):
        await ask(bench, "withdraw", address=address, amount_sat=held["free_sat"] + 1)
    sent = await ask(bench, "withdraw", address=address, amount_sat=50_000)
    (entry,) = bench.chain.chain.mempool
    assert entry.tx.txid[::-1].hex() == sent["txid"]
    assert 50_000 in [output.sat for output in entry.tx.outputs]


async def test_the_same_key_sends_once_over_restarts(bench):
    address = (await ask(bench, "newaddress"))["address"]
    wanted = {"address": address, "amount_sat": 60_000, "key": "order 7"}
    before = len(list(bench.chain.chain.mempool))
    both = await asyncio.gather(*(ask(bench, "withdraw", **wanted) for _ in range(2)))
    await bench.drop()
    await bench.start()
    assert await ask(bench, "withdraw", **wanted) == both[0] == both[1]
    assert len(list(bench.chain.chain.mempool)) == before + 1
    with pytest.raises(Refused, match="it was used for withdraw"):
        await ask(bench, "open", node_id=bench.peers[0].node_id.hex(), funding_sat=100_000, key="order 7")


async def test_a_key_that_others_chose_too_answers_for_nothing_but_what_they_asked(bench):
    """Two programs that count their orders: the second would believe that its own was paid."""
    address = (await ask(bench, "newaddress"))["address"]
    await ask(bench, "withdraw", address=address, amount_sat=60_000, key="order 1")
    with pytest.raises(Refused, match="it was used for another withdraw"):
        await ask(bench, "withdraw", address=address, amount_sat=70_000, key="order 1")


async def test_a_refusal_is_an_answer_too(bench):
    wanted = {"address": "nowhere", "amount_sat": 60_000, "key": "order 8"}
    said = []
    for _ in range(2):
        with pytest.raises(Refused) as refused:
            await ask(bench, "withdraw", **wanted)
        said.append(str(refused.value))
    assert said[0] == said[1]


async def test_where_bitcoind_fell_silent_nobody_is_told_that_nothing_was_sent(bench):
    """It may have been: who believes the refusal and takes another key sends twice."""
    client = bench.backend.client
    send = client.send_raw_transaction

    async def silent(*given, **more):
        await send(*given, **more)
        raise ChainUnavailable("bitcoind does not answer")

    client.send_raw_transaction = silent
    address = (await ask(bench, "newaddress"))["address"]
    for _ in range(2):
        with pytest.raises(Refused, match="may have been sent"):
            await ask(bench, "withdraw", address=address, amount_sat=60_000, key="order 9")
    assert len(list(bench.chain.chain.mempool)) == 1


async def test_a_key_under_way_answers_no_other_call(bench):
    begun, end = asyncio.Event(), asyncio.Event()

    async def work():
        begun.set()
        await end.wait()
        return {"paid": True}

    once = bench.backend.idempotency
    paying = asyncio.ensure_future(once.run("key", "pay", (), work))
    await begun.wait()
    with pytest.raises(Refused, match="it was used for pay"):
        async with asyncio.timeout(10):
            await once.run("key", "open", (), work)
    end.set()
    assert await paying == {"paid": True}


async def test_what_was_paid_already_is_told_apart_with_a_key_too(bench):
    async def work():
        raise AlreadyDone("this has been paid already")

    for _ in range(2):
        with pytest.raises(AlreadyDone):
            await bench.backend.idempotency.run("key", "pay", (), work)


async def test_what_was_cut_off_is_not_done_again(bench):
    backend = bench.backend

    def once():
        return IdempotencyKeys(bench.runtime, backend.journal, backend.store)

    async def never():
        begun.set()
        await asyncio.Event().wait()

    begun = asyncio.Event()
    cut_off = asyncio.ensure_future(once().run("key", "pay", (), never))
    await begun.wait()
    with pytest.raises(Refused, match="may have been done"):
        await once().run("key", "pay", (), never)
    cut_off.cancel()


async def test_what_a_transaction_has_to_pay(bench):
    soon, later = [await ask(bench, "feerate", blocks=blocks) for blocks in (2, 1_008)]
    assert soon["feerate_per_kw"] >= later["feerate_per_kw"] >= later["least_per_kw"] == 253
    with pytest.raises(Refused, match=r"blocks: .* 1 to 1008"):
        await ask(bench, "feerate", blocks=0)
