"""What an operator's tools need: PSBTs, signed messages, blocks, the graph's stream, settings and deleting."""

import base64

from lndapi.table import CALLS
from node.bitcoin.psbt_editor import Psbt
from node.bitcoin.transaction import parse, txid_of

ELSEWHERE = "bcrt1qw508d6qejxtdg4y5r3zarvary0c5xw7kygt080"
SCRIPT = bytes.fromhex("0014751e76e8199196d454941c45d1b3a323f1433bd6")
NODE_KEY = {"key_family": 6}
KEYSEND = 5_482_373_484

WHOLE = {"features"}

raw = base64.b64decode


async def tell(story):
    for part in (status, graph, signatures, probe, deleting, wallet_psbts, shims, blocks):
        await part(story)


async def status(story):
    listed = (await story.me.call("ListPermissions"))["method_permissions"]
    story.record("permissions", {call.uri: listed.get(call.uri) for call in CALLS if call.permissions})
    await story.step("recovery", "GetRecoveryInfo")
    await story.step("aliases", "ListAliases")
    await story.step("centrality", "GetNodeMetrics", types=["BETWEENNESS_CENTRALITY"])
    await story.step("estimator", "GetMissionControlConfig")
    await story.step("own tower", "Watchtower.GetInfo")
    await story.step("subsystems", "DebugLevel", show=True)
    await story.step("log level", "DebugLevel", level_spec="info")
    await story.step("unknown log level", "DebugLevel", level_spec="loud")


async def graph(story):
    updates = story.stream("SubscribeChannelGraph")
    await story.step("nothing new", "UpdateNodeAnnouncement", alias="me")
    await story.step("no color", "UpdateNodeAnnouncement", color="red")
    address = [{"action": "ADD", "address": "127.0.0.2"}]
    await story.step(
        "announce", "UpdateNodeAnnouncement", alias="tea", color="#0a0b0c", address_updates=address
    )
    await story.until(
        story.alice, "GetNodeInfo", lambda info: info["node"]["alias"] == "tea", pub_key=story.me.id
    )

    async def next_of(field, is_awaited):
        taken = await updates.take(until=lambda update: any(map(is_awaited, update[field])))
        return [entry for entry in taken[-1][field] if is_awaited(entry)]

    await story.alice.call("UpdateNodeAnnouncement", alias="alicia")
    story.record("a node's update", await next_of("node_updates", lambda node: node["alias"] == "alicia"))
    name, _, index = story.alice_bob["channel_point"].partition(":")
    point = {"funding_txid_str": name, "output_index": int(index)}
    await story.alice.call("UpdateChannelPolicy", chan_point=point, fee_rate_ppm=777, time_lock_delta=99)
    policies = await next_of("channel_updates", lambda edge: edge["routing_policy"]["time_lock_delta"] == 99)
    story.record("a channel's update", policies)
    (pending,) = await story.alice.stream("CloseChannel", channel_point=point, sat_per_vbyte=3).take(1)
    await story.in_mempool(raw(pending["close_pending"]["txid"])[::-1].hex())
    await story.mine(1)
    story.record("a close", await next_of("closed_chans", bool))


async def signatures(story):
    for label, signer, verifier in (("ours", story.me, story.alice), ("hers", story.alice, story.me)):
        signed = await signer.call("Signer.SignMessage", msg=b"tea", key_loc=NODE_KEY)
        for message in (b"tea", b"coffee"):
            seen = await verifier.ask("Signer.VerifyMessage", msg=message, pubkey=signer.key, **signed)
            story.record(f"{label}, {message.decode()}", seen)
    signed = await story.alice.call(
        "Signer.SignMessage", msg=b"tea", key_loc=NODE_KEY, schnorr_sig=True, tag=b"cup"
    )
    schnorr = {"pubkey": story.alice.key[1:], "is_schnorr_sig": True, "tag": b"cup"}
    await story.step("Schnorr", "Signer.VerifyMessage", msg=b"tea", **schnorr, **signed)
    prefixed = b"Lightning Signed Message:tea"
    await story.step("compact", "Signer.SignMessage", msg=prefixed, key_loc=NODE_KEY, compact_sig=True)
    await story.step("no key", "Signer.SignMessage", msg=b"tea")
    await story.step("no message", "Signer.SignMessage", key_loc=NODE_KEY)
    await story.step("a digest", "Signer.SignMessage", msg=bytes(32), key_loc=NODE_KEY)
    await story.step("a channel key", "Signer.SignMessage", msg=b"tea", key_loc={"key_index": 1})


async def probe(story):
    """A keysend record with another hash, as bos sends it."""
    preimage, _ = story.secret("probe")
    records = {"dest_custom_records": {KEYSEND: preimage}}
    (route,) = (await story.me.call("QueryRoutes", pub_key=story.alice.id, amt=2_000, **records))["routes"]
    attempt = await story.me.call("SendToRouteV2", payment_hash=b"\7" * 32, route=route)
    story.record("keysend probe", [attempt["status"], attempt["failure"]["code"]])


async def deleting(story):
    payment_hash = raw((await story.me.call("AddInvoice", value=21))["r_hash"])
    await story.step("delete no invoice", "DeleteCanceledInvoice")
    await story.step("delete an open invoice", "DeleteCanceledInvoice", invoice_hash=payment_hash.hex())
    await story.me.call("CancelInvoice", payment_hash=payment_hash)
    await story.step("delete an invoice", "DeleteCanceledInvoice", invoice_hash=payment_hash.hex())
    await story.step("delete it again", "DeleteCanceledInvoice", invoice_hash=payment_hash.hex())
    await story.step("delete forwards", "DeleteForwardingHistory", delete_before_duration="-1w")


async def wallet_psbts(story):
    template = {"raw": {"outputs": {ELSEWHERE: 50_000}}}
    await story.step("fund: no fee", "FundPsbt", **template)
    await story.step("fund: no template", "FundPsbt", sat_per_vbyte=3)
    await story.step("fund: short id", "FundPsbt", sat_per_vbyte=3, custom_lock_id=b"x", **template)
    funded = await story.me.call("FundPsbt", sat_per_vbyte=3, **template)
    (lease,) = funded["locked_utxos"]
    outputs = Psbt(raw(funded["funded_psbt"])).tx.outputs
    story.record("funded", [lease["id"], len(outputs), outputs[1 - funded["change_output_index"]].sat])
    story.record("leased", (await story.me.call("ListLeases"))["locked_utxos"] == [lease])
    signed = await story.me.call("SignPsbt", funded_psbt=funded["funded_psbt"])
    story.record("signed", signed["signed_inputs"])
    final = await story.me.call("FinalizePsbt", funded_psbt=funded["funded_psbt"])
    await story.step("finalize again", "FinalizePsbt", funded_psbt=final["signed_psbt"])
    await story.step("publish", "PublishTransaction", tx_hex=final["raw_final_tx"])
    await story.in_mempool(txid_of(raw(final["raw_final_tx"]))[::-1].hex())
    await story.mine(1)


async def begin(story, peer, name, **shim):
    shim = {"psbt_shim": {"pending_chan_id": name, **shim}}
    updates = story.stream(
        "OpenChannel", node_pubkey=peer.key, local_funding_amount=300_000, funding_shim=shim
    )
    (ready,) = await updates.take(1)
    return updates, ready


async def finish(story, updates, name, final):
    await story.me.call(
        "FundingStateStep", psbt_finalize={"pending_chan_id": name, "signed_psbt": final["signed_psbt"]}
    )
    return await updates.take(1)


async def verified(story, ready, *names):
    funded = (await story.me.call("FundPsbt", psbt=ready["psbt_fund"]["psbt"], sat_per_vbyte=3))[
        "funded_psbt"
    ]
    for name in names:
        await story.me.call("FundingStateStep", psbt_verify={"pending_chan_id": name, "funded_psbt": funded})
    return await story.me.call("FinalizePsbt", funded_psbt=funded)


async def shims(story):
    cancelled, first, last, dropped = (bytes([n]) * 32 for n in range(1, 5))
    _, ready = await begin(story, story.alice, cancelled)
    story.record("ready", ready)
    empty = {"pending_chan_id": cancelled, "funded_psbt": ready["psbt_fund"]["psbt"]}
    await story.step("verify: no inputs", "FundingStateStep", psbt_verify=empty)
    await story.step("finalize: nothing", "FundingStateStep", psbt_finalize={"pending_chan_id": cancelled})
    await story.step("register", "FundingStateStep", shim_register={"psbt_shim": {"pending_chan_id": first}})
    await story.step("cancel", "FundingStateStep", shim_cancel={"pending_chan_id": cancelled})
    await story.step("cancel again", "FundingStateStep", shim_cancel={"pending_chan_id": cancelled})

    to_alice, ready = await begin(story, story.alice, first, no_publish=True)
    to_bob, ready = await begin(story, story.bob, last, base_psbt=ready["psbt_fund"]["psbt"])
    final = await verified(story, ready, first, last)
    story.record("first pending", await finish(story, to_alice, first, final))
    story.record("withheld", await story.hub.chain.call("getrawmempool"))
    story.record("last pending", await finish(story, to_bob, last, final))
    await story.in_mempool(txid_of(raw(final["raw_final_tx"]))[::-1].hex())
    await story.mine(3)
    story.record("both open", await to_alice.take(1) + await to_bob.take(1))

    updates, ready = await begin(story, story.bob, dropped, no_publish=True)
    (update,) = await finish(story, updates, dropped, await verified(story, ready, dropped))
    pending = update["chan_pending"]
    point = {"funding_txid_str": raw(pending["txid"])[::-1].hex(), "output_index": pending["output_index"]}
    await story.step("abandon by accident", "AbandonChannel", channel_point=point)
    await story.step(
        "abandon as a shim", "AbandonChannel", channel_point=point, pending_funding_shim_only=True
    )
    for label in ("abandon", "abandon again"):
        await story.step(label, "AbandonChannel", channel_point=point, i_know_what_i_am_doing=True)
    story.record("pending after that", (await story.me.call("PendingChannels"))["pending_open_channels"])
    story.record(
        "closed after that", [c["close_type"] for c in (await story.me.call("ClosedChannels"))["channels"]]
    )


async def blocks(story):
    tip = await story.step("best block", "GetBestBlock")
    story.record(
        "its hash",
        await story.me.call("GetBlockHash", block_height=tip["block_height"])
        == {"block_hash": tip["block_hash"]},
    )
    for call in ("GetBlock", "GetBlockHeader"):
        ours, hers = [
            await node.call(call, block_hash=raw(tip["block_hash"])) for node in (story.me, story.alice)
        ]
        story.record(f"{call} as alice's", ours == hers)
    await story.step("send no outputs", "SendOutputs", sat_per_kw=1_000)
    sent = await story.me.call(
        "SendOutputs", sat_per_kw=1_000, outputs=[{"value": 40_000, "pk_script": SCRIPT}]
    )
    tx, hint = raw(sent["raw_tx"]), tip["block_height"]
    await story.in_mempool(txid_of(tx)[::-1].hex())
    spend = parse(tx).inputs[0]
    parent = await story.me.call("GetTransaction", txid=spend.txid[::-1].hex())
    spent = {
        "outpoint": {"hash": spend.txid, "index": spend.vout},
        "script": bytes.fromhex(parent["output_details"][spend.vout]["pk_script"]),
    }
    confirmed = {"txid": txid_of(tx), "script": SCRIPT, "num_confs": 2}
    await story.step("no hint", "RegisterConfirmationsNtfn", **confirmed)
    await story.mine(2)
    for call, fields in (("RegisterConfirmationsNtfn", confirmed), ("RegisterSpendNtfn", spent)):
        streams = [node.stream(call, height_hint=hint, **fields) for node in (story.me, story.alice)]
        ours, hers = [await stream.take(1) for stream in streams]
        story.record(f"{call} as alice's", [len(ours), ours == hers])
