"""The node as a whole: its identity, state, blocks, signatures and macaroons."""

import base64
import hmac

from ports import free_port

from lndapi.table import CALLS

WHOLE = {"features", "build_tags", "config"}
INFO = {"entity": "info", "action": "read"}
PEERS = {"entity": "peers", "action": "read"}
TOWER = {"pubkey": b"\2" * 33}


async def tell(story):
    for part in (
        identity,
        blocks,
        signatures,
        address_signatures,
        gateway,
        default_macaroons,
        baking,
        checking,
        towers,
    ):
        await part(story)


async def identity(story):
    await story.step("info", "GetInfo")
    await story.step("version", "GetVersion")
    await story.step("state", "GetState", using="")
    story.record("states", await story.stream("SubscribeState").take(2, wait_s=1))
    await story.step("debug info", "GetDebugInfo")


async def blocks(story):
    blocks = story.stream("RegisterBlockEpochNtfn")
    (tip,) = story.record("the tip", await blocks.take(1))
    await story.mine(3)
    story.record("new blocks", await blocks.take(3, wait_s=5))
    story.record("missed blocks", await story.stream("RegisterBlockEpochNtfn", **tip).take(4, wait_s=2))
    only_height = story.stream("RegisterBlockEpochNtfn", height=tip["height"])
    story.record("a height without its hash", await only_height.take(2, wait_s=1))


async def signatures(story):
    for label, message, more in (
        ("text", b"tea", {}),
        ("bytes", b"\xff\0", {}),
        ("single hash", b"tea", {"single_hash": True}),
    ):
        signed = await story.me.call("SignMessage", msg=message, **more)
        seen = await story.alice.call("VerifyMessage", msg=message, **signed)
        story.record(
            f"{label} signed", [len(signed["signature"]), seen["valid"], seen["pubkey"] == story.me.id]
        )
    theirs = await story.alice.call("SignMessage", msg=b"\xfe")
    await story.step("a peer's signature", "VerifyMessage", msg=b"\xfe", **theirs)
    await story.step("of another message", "VerifyMessage", msg=b"coffee", **theirs)
    await story.step("a short signature", "VerifyMessage", msg=b"tea", signature="yyyy")
    await story.step("no zbase32", "VerifyMessage", msg=b"tea", signature="yyl!")
    await story.step("nothing to sign", "SignMessage")
    await story.step("nothing to verify", "VerifyMessage", **theirs)


async def address_signatures(story):
    for kind in ("WITNESS_PUBKEY_HASH", "TAPROOT_PUBKEY"):
        for label, signer, verifier in (("ours", story.me, story.alice), ("hers", story.alice, story.me)):
            address = (await signer.call("NewAddress", type=kind))["address"]
            signed = await signer.call("SignMessageWithAddr", msg=b"tea\xff", addr=address)
            seen = [
                (await verifier.call("VerifyMessageWithAddr", msg=message, addr=address, **signed))["valid"]
                for message in (b"tea\xff", b"coffee")
            ]
            story.record(f"{label}, {kind}", seen)


async def gateway(story):
    """What is not in the declarations: how URLs are matched, which unknown keys count, and WebSocketServer."""
    made = await story.me.call("AddInvoice", value=21)
    name = base64.urlsafe_b64encode(base64.b64decode(made["r_hash"])).decode()
    requests = {
        "an empty variable": ("GET", f"/v1/invoice/?r_hash={name}", None),
        "no variable": ("GET", f"/v1/invoice?r_hash={name}", None),
        "an empty number": ("GET", "/v1/graph/edge/", None),
        "a trailing slash": ("GET", "/v1/getinfo/", None),
        "two slashes": ("GET", "/v1//getinfo", None),
        "another method": ("PUT", "/v1/getinfo", None),
        "HEAD": ("HEAD", "/v1/getinfo", None),
        "unknown in a query": ("GET", "/v1/payments?pending_only=True&a.b=1&c[d]=2", None),
        "within a number": ("GET", "/v1/payments?max_payments.a=1", None),
        "unknown in the body of a GET": ("GET", "/v1/payments", {"unknown": 1}),
        "unknown in the body of a POST": ("POST", "/v1/invoices", {"unknown": 1}),
        "unknown in the query of a POST": ("POST", "/v1/invoices?unknown=1", {}),
    }
    for label, (verb, path, body) in requests.items():
        story.record(label, await story.me.status(verb, path, json=body))
    sockets = {
        "one answer": ("/v1/state", None, "admin"),
        "a body": ("/v1/verifymessage?method=POST", {"msg": "AA==", "signature": "yyyy"}, "admin"),
        "a stream": ("/v1/state/subscribe?method=GET", None, "admin"),
        "no permission": ("/v1/invoices?method=POST", {}, "readonly"),
        "no permission for a stream": ("/v2/router/htlcinterceptor?method=POST", None, "readonly"),
        "no permission to pay": ("/v2/router/send?method=POST", {}, "readonly"),
        "no such call": ("/v1/nothing", None, "admin"),
    }
    for label, asked in sockets.items():
        story.record(f"WebSocket, {label}", await story.me.websocket(*asked))


def narrowed(macaroon: str, caveat: str) -> str:
    data, text = bytes.fromhex(macaroon), caveat.encode()
    signature = hmac.digest(data[-32:], text, "sha256")
    return (data[:-35] + bytes([2, len(text)]) + text + bytes([0, 0, 6, 32]) + signature).hex()


async def default_macaroons(story):
    admin, invoice, readonly = map(story.me.macaroon, ("admin", "invoice", "readonly"))
    await story.step("no macaroon", "ListMacaroonIDs", using="")
    await story.step("no hex", "ListMacaroonIDs", using="zz")
    await story.step("half a byte", "ListMacaroonIDs", using="020")
    await story.step("another node's", "ListMacaroonIDs", using=story.alice.macaroon())
    await story.step("readonly reads", "ListMacaroonIDs", using=readonly)
    await story.step("readonly writes", "AddInvoice", using=readonly)
    await story.step(
        "readonly looks up an invoice", "LookupInvoiceV2", using=readonly, payment_hash=bytes(32)
    )
    await story.step("invoice reads", "GetInfo", using=invoice)
    await story.step("invoice pays", "SendPaymentV2", using=invoice)
    for caveat in (
        "time-before 2100-01-01T00:00:00Z",
        "time-before 2020-01-01T00:00:00Z",
        "ipaddr 127.0.0.1",
        "ipaddr 127.0.0.9",
        "iprange 127.0.0.0/24",
        "iprange 127.0.1.0/24",
        "sundays only",
    ):
        await story.step(caveat, "ListMacaroonIDs", using=narrowed(admin, caveat))


async def baked(story, *permissions, **more) -> str:
    return (await story.me.call("BakeMacaroon", permissions=permissions, **more))["macaroon"]


async def baking(story):
    listed = (await story.me.call("ListPermissions"))["method_permissions"]
    story.record("permissions", {uri: listed.get(uri) for uri in needing_permissions()})
    await story.step("who may list permissions", "ListPermissions", using=story.me.macaroon("invoice"))
    await story.step("bake", "BakeMacaroon", permissions=[INFO, PEERS])
    for label, permissions in {
        "nothing": [],
        "an unknown entity": [{"entity": "tea", "action": "read"}],
        "an unknown action": [{"entity": "info", "action": "drink"}],
        "an unknown call": [{"entity": "uri", "action": "/lnrpc.Lightning/Tea"}],
    }.items():
        await story.step(f"bake {label}", "BakeMacaroon", permissions=permissions)
    one_call = await baked(
        story, {"entity": "uri", "action": "/lnrpc.Lightning/ListMacaroonIDs"}, root_key_id=7
    )
    await baked(story, INFO, root_key_id=10)
    await story.step("its call", "ListMacaroonIDs", using=one_call)
    await story.step("another call", "GetInfo", using=one_call)
    await story.step("delete a root key", "DeleteMacaroonID", root_key_id=7)
    await story.step("delete it again", "DeleteMacaroonID", root_key_id=7)
    await story.step("delete the default one", "DeleteMacaroonID", root_key_id=0)
    await story.step("revoked", "ListMacaroonIDs", using=one_call)
    await baked(story, INFO, root_key_id=7)
    await story.step("still revoked", "ListMacaroonIDs", using=one_call)


def needing_permissions():
    return [call.uri for call in CALLS if call.permissions]


async def checking(story):
    tea = {"entity": "tea", "action": "drink"}
    macaroon = bytes.fromhex(await baked(story, INFO, tea, allow_external_permissions=True))
    defaults = {"check_default_perms_from_full_method": True}
    for label, fields in {
        "held": {"permissions": [INFO, tea]},
        "half held": {"permissions": [INFO, PEERS]},
        "nothing": {},
        "a call that it opens": {"fullMethod": "/lnrpc.Lightning/GetInfo", **defaults},
        "a call that it does not": {"fullMethod": "/lnrpc.Lightning/ListPeers", **defaults},
        "an unknown call": {"fullMethod": "/tea", **defaults},
        "no call": defaults,
        "both": {"permissions": [INFO], **defaults},
    }.items():
        await story.step(f"check {label}", "CheckMacaroonPermissions", macaroon=macaroon, **fields)


async def towers(story):
    """The tower never answers."""
    await story.step("towers", "ListTowers", include_sessions=True)
    await story.step("an unknown tower", "GetTowerInfo", **TOWER)
    await story.step("add a tower", "AddTower", address=f"127.0.0.1:{free_port()}", **TOWER)
    await story.step("a tower", "GetTowerInfo", **TOWER)
    await story.step("deactivate a tower", "DeactivateTower", **TOWER)
    await story.step("remove a tower", "RemoveTower", **TOWER)
    await story.step("towers afterwards", "ListTowers")
    await story.step("end a session", "TerminateSession", session_id=TOWER["pubkey"])
    await story.step("tower statistics", "Stats")
    await story.step("tower policy", "Policy")
