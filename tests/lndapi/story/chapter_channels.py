"""Opening channels, their policies and edges, peers, custom messages and backups."""

import base64

ADDRESS = "bcrt1qw508d6qejxtdg4y5r3zarvary0c5xw7kygt080"
STRANGER = bytes.fromhex("0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798")
NOWHERE = {"funding_txid_str": "ab" * 32, "output_index": 1}

UNORDERED = {"channels", "pending_open_channels"}
WHOLE = {"features"}


def place(point):
    txid, _, index = point.partition(":")
    return {"funding_txid_str": txid, "output_index": int(index)}


async def tell(story):
    await listing(story)
    await refusals(story)
    point = await opening(story)
    await policies(story, point)
    await backups(story)
    await peers(story)


async def listing(story):
    preimage, payment_hash = story.secret("held")
    events = story.stream("SubscribeChannelEvents")
    for payer, payee, sat in ((story.me, story.alice, 7_000), (story.alice, story.me, 3_000)):
        invoice = (await payee.call("AddInvoice", value=sat))["payment_request"]
        await payer.call("SendPaymentV2", payment_request=invoice, timeout_seconds=30)
    await story.until(
        story.me, "ListChannels", lambda found: not any(c["pending_htlcs"] for c in found["channels"])
    )
    story.record("events of a payment", " ".join(each["type"] for each in await events.take(1, wait_s=1)))
    held = (await story.alice.call("AddHoldInvoice", hash=payment_hash, value=20_000))["payment_request"]
    paying = story.me.stream("SendPaymentV2", payment_request=held, timeout_seconds=30)
    await story.until(
        story.alice, "LookupInvoiceV2", lambda found: found["state"] == "ACCEPTED", payment_hash=payment_hash
    )
    await story.step("channels", "ListChannels", peer_alias_lookup=True)
    await story.step("balance", "ChannelBalance")
    await story.alice.call("SettleInvoice", preimage=preimage)
    await paying.take()
    await story.step("inactive channels", "ListChannels", inactive_only=True)
    await story.step("active and inactive", "ListChannels", active_only=True, inactive_only=True)
    await story.step("public and private", "ListChannels", public_only=True, private_only=True)
    await story.step("short peer", "ListChannels", peer=b"\2")
    await story.step("graph", "DescribeGraph")
    await story.step("proof", "GetChanInfo", chan_id=story.alice_bob["chan_id"], include_auth_proof=True)
    await story.step("by point", "GetChanInfo", chan_id=0, chan_point=story.alice_bob["channel_point"])
    await story.step("no edge", "GetChanInfo", chan_id=1 << 50)
    await story.step("alice", "GetNodeInfo", pub_key=story.alice.id)
    await story.step("no node", "GetNodeInfo", pub_key=STRANGER.hex())
    await story.step("short node", "GetNodeInfo", pub_key="02")


async def refusals(story):
    order = {"node_pubkey": story.bob.key, "local_funding_amount": 500_000, "sat_per_vbyte": 3}
    for label, change in {
        "nothing": {"local_funding_amount": 0},
        "too small": {"local_funding_amount": 1_000},
        "too young": {"min_confs": 5_000},
        "push": {"push_sat": 500_000},
        "offline": {"node_pubkey": STRANGER},
        "ourselves": {"node_pubkey": story.me.key},
        "reserve": {"remote_chan_reserve_sat": 100_000},
        "HTLCs": {"remote_max_htlcs": 484},
        "memo": {"memo": "x" * 501},
        "address": {"close_address": "nonsense"},
        "delay": {"max_local_csv": 10},
        "rate and target": {"target_conf": 3},
    }.items():
        await story.step(f"open: {label}", "OpenChannelSync", **order | change)
    await story.step("empty batch", "BatchOpenChannel")
    await story.step("bad batch", "BatchOpenChannel", channels=[{"node_pubkey": story.bob.key}])


async def opening(story):
    events, backups = story.stream("SubscribeChannelEvents"), story.stream("SubscribeChannelBackups")
    order = {"local_funding_amount": 600_000, "push_sat": 50_000, "private": True, "memo": "for tea"}
    order |= {
        "min_htlc_msat": 2_000,
        "remote_csv_delay": 200,
        "remote_max_htlcs": 20,
        "close_address": ADDRESS,
    }
    order |= {"remote_max_value_in_flight_msat": 300_000_000, "remote_chan_reserve_sat": 7_000}
    order |= {"use_base_fee": True, "base_fee": 0, "use_fee_rate": True, "fee_rate": 2_500}
    await story.step("no pending", "PendingChannels")
    updates = story.stream("OpenChannel", node_pubkey=story.bob.key, sat_per_vbyte=3, **order)
    (first,) = story.record("open: pending", await updates.take(1))
    pending = first["chan_pending"]
    point = await story.funded({"funding_txid_bytes": pending["txid"], **pending}, "private")
    await story.step("pending", "PendingChannels")
    await story.step("pending balance", "ChannelBalance")
    await story.step(
        "policy while pending", "UpdateChannelPolicy", chan_point=place(point), time_lock_delta=80
    )
    story.record("pending event", await events.take(1))
    story.record(
        "backed up", [len(each["multi_chan_backup"]["chan_points"]) for each in await backups.take(1)]
    )
    await story.mine(1)
    await story.until(
        story.me, "PendingChannels", lambda found: found["pending_open_channels"][0]["confirmation_height"]
    )
    await story.step("pending in a block", "PendingChannels")
    await story.mine(2)
    story.record("open: done", await updates.take())
    channel = story.record("private", await story.active(story.me, point, "private"))
    story.record("open events", [each["type"] for each in await events.take(2)])
    edge = await story.until(
        story.me,
        "GetChanInfo",
        lambda edge: edge["node1_policy"] and edge["node2_policy"],
        chan_id=channel["chan_id"],
    )
    story.record("private edge", edge)
    for label, fields in {"public": {}, "all": {"include_unannounced": True}}.items():
        story.record(f"{label} edges", len((await story.me.call("DescribeGraph", **fields))["edges"]))
    bob = await story.me.call("GetNodeInfo", pub_key=story.bob.id, include_channels=True)
    story.record("bob's channels", [bob["num_channels"], bob["total_capacity"], len(bob["channels"])])
    await story.step("network", "GetNetworkInfo")
    batch = [{"node_pubkey": each.key, "local_funding_amount": 300_000} for each in (story.alice, story.bob)]
    made = await story.step("batch", "BatchOpenChannel", channels=batch, sat_per_vbyte=2, label="two at once")
    txid = base64.b64decode(made["pending_channels"][0]["txid"])[::-1].hex()
    await story.in_mempool(txid)
    story.record("batch label", (await story.me.call("GetTransaction", txid=txid))["label"])
    return point


async def policies(story, private):
    ours = place(story.to_alice["channel_point"])
    policy = {"base_fee_msat": 7, "fee_rate_ppm": 321, "time_lock_delta": 77}
    for label, change in {
        "two rates": {"fee_rate": 0.1},
        "short delta": {"time_lock_delta": 5},
        "unknown channel": {"chan_point": NOWHERE},
        "large HTLCs": {"max_htlc_msat": 10**12},
        "positive inbound": {"inbound_fee": {"base_fee_msat": 1}},
        "good": {"inbound_fee": {"base_fee_msat": -5, "fee_rate_ppm": -50}, "max_htlc_msat": 10**8},
    }.items():
        await story.step(f"policy: {label}", "UpdateChannelPolicy", **{"chan_point": ours} | policy | change)
    await story.step("policy: no scope", "UpdateChannelPolicy", **policy)
    await story.step("fees", "FeeReport")
    await story.step("disable", "UpdateChanStatus", chan_point=ours, action="DISABLE")
    await story.step("disable nothing", "UpdateChanStatus", chan_point=NOWHERE, action="DISABLE")

    def is_disabled(edge):
        return any(edge[side]["disabled"] for side in ("node1_policy", "node2_policy"))

    story.record(
        "disabled", await story.until(story.me, "GetChanInfo", is_disabled, chan_id=story.to_alice["chan_id"])
    )
    await story.step(
        "close elsewhere",
        "CloseChannel",
        channel_point=place(private),
        delivery_address=(await story.me.call("NewAddress"))["address"],
    )


async def backups(story):
    everything = await story.me.call("ExportAllChannelBackups")
    story.record(
        "backups",
        [
            len(everything["single_chan_backups"]["chan_backups"]),
            len(everything["multi_chan_backup"]["chan_points"]),
        ],
    )
    single = await story.step(
        "one backup", "ExportChannelBackup", chan_point=place(story.to_bob["channel_point"])
    )
    await story.step("no backup", "ExportChannelBackup", chan_point=NOWHERE)
    await story.step("verify one", "VerifyChanBackup", single_chan_backups={"chan_backups": [single]})
    verified = await story.me.call("VerifyChanBackup", multi_chan_backup=everything["multi_chan_backup"])
    story.record("verify all", len(verified["chan_points"]))
    await story.step("verify nothing", "VerifyChanBackup")
    await story.step("verify noise", "VerifyChanBackup", multi_chan_backup={"multi_chan_backup": b"\1" * 100})
    await story.step(
        "restore",
        "RestoreChannelBackups",
        multi_chan_backup=everything["multi_chan_backup"]["multi_chan_backup"],
    )
    await story.step("restore noise", "RestoreChannelBackups", multi_chan_backup=b"\1" * 100)
    story.record("still open", (await story.active(story.me, story.to_bob["channel_point"]))["active"])


async def peers(story):
    ours, theirs = story.stream("SubscribeCustomMessages"), story.alice.stream("SubscribeCustomMessages")
    events = story.stream("SubscribePeerEvents")
    await story.step("peers", "ListPeers")
    await story.step("again", "ConnectPeer", addr={"pubkey": story.alice.id, "host": story.alice.address})
    await story.step("ourselves", "ConnectPeer", addr={"pubkey": story.me.id, "host": story.me.address})
    await story.step("no address", "ConnectPeer")
    await story.step("short key", "ConnectPeer", addr={"pubkey": "02", "host": story.bob.address})
    await story.step("leave a stranger", "DisconnectPeer", pub_key=STRANGER.hex())
    await story.step("message", "SendCustomMessage", peer=story.alice.key, type=32_769, data=b"hello")
    story.record("message arrives", await theirs.take(1))
    await story.alice.call("SendCustomMessage", peer=story.me.key, type=40_001, data=b"hi")
    story.record("answer arrives", await ours.take(1))
    await story.step("message of the protocol", "SendCustomMessage", peer=story.alice.key, type=17)
    await story.step("message to nobody", "SendCustomMessage", peer=STRANGER, type=32_769)
    await story.step("leave", "DisconnectPeer", pub_key=story.alice.id)
    story.record("peer events", await events.take(1))
