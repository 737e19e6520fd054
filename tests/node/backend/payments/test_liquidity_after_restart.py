"""What payments taught about the network survives a restart."""

from diamond import elapse, on_diamond

AMOUNT_MSAT = 300_000_000


@on_diamond
async def test_a_restart_forgets_nothing_and_resetpairs_everything(net):
    alice, carol = net.alice, net.carol

    async def restarted():
        await net.restart(net.us)
        await elapse(10)

    async def known():
        (route,) = await net.us("routes", node_id=carol.id, amount_msat=AMOUNT_MSAT)
        chance = await net.us("probability", source=alice.id, target=carol.id, amount_msat=AMOUNT_MSAT // 2)
        return net.names(route)[0], await net.us("pairs"), round(chance["probability"], 1)

    await alice("keysend", node_id=carol.id, amount_msat=400_000_000)
    fresh = await known()
    invoice = await carol("invoice", amount_msat=AMOUNT_MSAT)
    assert len((await net.us.pay(bolt11=invoice["bolt11"], max_parts=1))["attempts"]) == 2
    await net.bob("keysend", node_id=net.us.id, amount_msat=AMOUNT_MSAT)
    await carol("keysend", node_id=net.bob.id, amount_msat=AMOUNT_MSAT)
    await elapse(2)
    learned = await known()
    assert (fresh[0], learned[0], len(learned[1])) == ("alice", "bob", 4)
    await restarted()
    assert await known() == learned
    await net.us("resetpairs")
    await restarted()
    assert await known() == fresh
