"""A cooperative close, our force close with an HTLC, and the peer's force close."""

import base64

from story.chapter_channels import ADDRESS, NOWHERE, place

UNORDERED = {"resolutions"}
MAX_SWEEP_BLOCKS = 40


async def tell(story):
    await cooperative(story)
    await theirs(story)
    await ours(story)
    await story.step("all closed", "ClosedChannels")
    for kind in ("cooperative", "local_force", "remote_force", "breach", "abandoned"):
        found = await story.me.call("ClosedChannels", **{kind: True})
        story.record(kind, [each["close_type"] for each in found["channels"]])
    await story.step("sweeps", "ListSweeps")
    labels = {each["label"] for each in (await story.me.call("GetTransactions"))["transactions"]}
    story.record("labels", {each.rstrip("0123456789"): True for each in labels})
    await story.step("nothing pending", "PendingChannels")


async def published(story, update, name):
    txid = base64.b64decode(update["close_pending"]["txid"])[::-1].hex()
    story.name(txid, name)
    await story.in_mempool(txid)


def listed(name):
    return lambda found: found[name]


async def cooperative(story):
    point, events = place(story.to_bob["channel_point"]), story.stream("SubscribeChannelEvents")
    await story.step("close nothing", "CloseChannel", channel_point=NOWHERE)
    await story.step("force with a fee", "CloseChannel", channel_point=point, force=True, sat_per_vbyte=5)
    await story.step(
        "above the cap", "CloseChannel", channel_point=point, sat_per_vbyte=9, max_fee_per_vbyte=5
    )
    await story.step("bad address", "CloseChannel", channel_point=point, delivery_address="nonsense")
    updates = story.stream(
        "CloseChannel", channel_point=point, sat_per_vbyte=25, delivery_address=ADDRESS, no_wait=True
    )
    await published(story, story.record("closing", await updates.take(2))[-1], "cooperative close")
    await story.step("waiting", "PendingChannels", include_raw_tx=True)
    await story.step("no anchor", "BumpForceCloseFee", chan_point=point, starting_feerate=30)
    await story.mine(1)
    await story.until(
        story.me, "PendingChannels", lambda found: found["waiting_close_channels"][0]["close_height"]
    )
    await story.step("waiting in a block", "PendingChannels")
    await story.mine(2)
    story.record("closed", await updates.take())
    story.record("closed channels", await story.until(story.me, "ClosedChannels", listed("channels")))
    told = await events.take(until=lambda each: each["type"] == "FULLY_RESOLVED_CHANNEL")
    story.record("events", [each["type"] for each in told])
    await story.step("closed edge", "GetChanInfo", chan_id=story.to_bob["chan_id"])
    await story.step("closed twice", "CloseChannel", channel_point=point)


async def theirs(story):
    order = {
        "node_pubkey": story.me.key,
        "local_funding_amount": 700_000,
        "push_sat": 100_000,
        "sat_per_vbyte": 3,
    }
    point = await story.funded(await story.bob.call("OpenChannelSync", **order), "bob's")
    await story.mine(6)
    story.record("bob's channel", await story.active(story.me, point, "bob's"))
    await story.active(story.bob, point)
    (update,) = await story.bob.stream("CloseChannel", channel_point=place(point), force=True).take(1)
    await published(story, update, "bob's commitment")
    height = await story.mine(1)
    await story.step("bob's in a block", "PendingChannels")
    # LND sweeps later than the node: the story goes on from the same height
    await story.mine(height + MAX_SWEEP_BLOCKS + 1 - await resolved(story, "remote_force"))


async def resolved(story, kind):
    """Sweeps are published a moment after a block, so mine until one has them. The height then."""
    for _ in range(MAX_SWEEP_BLOCKS):
        height = await story.mine(1)
        if (await story.me.call("ClosedChannels", **{kind: True}))["channels"]:
            return height
    raise AssertionError(await story.me.call("PendingChannels"))


async def ours(story):
    point, (_, payment_hash) = place(story.to_alice["channel_point"]), story.secret("stuck")
    held = await story.alice.call("AddHoldInvoice", hash=payment_hash, value=50_000)
    story.me.stream("SendPaymentV2", payment_request=held["payment_request"], timeout_seconds=30)
    await story.until(
        story.alice, "LookupInvoiceV2", lambda found: found["state"] == "ACCEPTED", payment_hash=payment_hash
    )
    await story.step("close with an HTLC", "CloseChannel", channel_point=point)
    updates = story.stream("CloseChannel", channel_point=point, force=True)
    await published(story, story.record("forcing", await updates.take(1))[0], "our commitment")
    await story.step("forced", "PendingChannels")
    await story.until(story.me, "PendingSweeps", listed("pending_sweeps"))
    await story.step("bump", "BumpForceCloseFee", chan_point=point, starting_feerate=30, immediate=True)
    await story.mine(1)
    story.record("force closed", await updates.take())
    await story.mine(2)
    await story.until(
        story.me,
        "PendingChannels",
        lambda found: any(c["maturity_height"] for c in found["pending_force_closing_channels"]),
    )
    await story.step("limbo", "PendingChannels")
    sweeps = (await story.me.call("PendingSweeps"))["pending_sweeps"]
    delayed = story.record("pending sweeps", {each["witness_type"]: each for each in sweeps})[
        "COMMITMENT_TIME_LOCK"
    ]
    await story.step("bump a sweep", "BumpFee", outpoint=delayed["outpoint"], sat_per_vbyte=12)
    for _ in range(24):
        await story.mine(20)
    await resolved(story, "local_force")
