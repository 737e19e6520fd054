"""The wallet: addresses, UTXOs, leases, sending, labels and CPFP."""

ELSEWHERE = "bcrt1qw508d6qejxtdg4y5r3zarvary0c5xw7kygt080"
OTHER = "bcrt1qrp33g0q5c5txsp9arysrx4k6zdkfs4nce4xj0gdcccefvpysxf3qzf4jry"
ON_MAINNET = "bc1qw508d6qejxtdg4y5r3zarvary0c5xw7kv8f3t4"
CHANNEL_KEYS = "m/1017'"  # LND lists an account for each of its key families
LEASE, OTHER_LEASE = b"\1" * 32, b"\2" * 32
UNORDERED = {"output_details", "dest_addresses"}


async def tell(story):
    await addresses(story)
    await coins(story)
    await refusals(story)
    await sending(story)
    await bumping(story)


async def addresses(story):
    for kind in ("WITNESS_PUBKEY_HASH", "NESTED_PUBKEY_HASH", "TAPROOT_PUBKEY"):
        await story.step(f"new {kind}", "NewAddress", type=kind)
        one, other = [await story.me.call("NewAddress", type=f"UNUSED_{kind}") for _ in range(2)]
        story.record(f"unused {kind} is repeated", one == other)
    await story.step("change address", "NextAddr", type="TAPROOT_PUBKEY", change=True)
    await story.step("hybrid address", "NextAddr", type="HYBRID_NESTED_WITNESS_PUBKEY_HASH")
    accounts = (await story.me.call("ListAccounts"))["accounts"]
    funds = [each for each in accounts if not each["derivation_path"].startswith(CHANNEL_KEYS)]
    story.record("accounts", funds)
    story.record("accounts of channel keys", len(accounts) - len(funds))
    listed = (await story.me.call("ListAddresses"))["account_with_addresses"]
    for account, group in zip(
        funds, listed, strict=True
    ):  # each wallet has handed out its own number of them
        path = account["derivation_path"]
        (first,) = (each for each in group["addresses"] if each["derivation_path"] == f"{path}/0/0")
        first = {name: first[name] for name in ("address", "is_internal", "public_key")}
        shown = {"derivation_path": group["derivation_path"] == path, "addresses": [first]}
        story.record(f"addresses of {account['address_type']}", group | shown)
    total = sum(int(each["balance"]) for account in listed for each in account["addresses"])
    story.record("addresses add up", total == int((await story.me.call("WalletBalance"))["total_balance"]))


async def coins(story):
    await story.step("balance", "WalletBalance")
    await story.step("balance of old coins", "WalletBalance", min_confs=5_000)
    await story.step("reserve", "RequiredReserve", additional_public_channels=2)
    utxos = (await story.me.call("ListUnspent", min_confs=1, max_confs=99))["utxos"]
    utxos.sort(key=lambda each: -int(each["confirmations"]))
    story.record("the oldest utxo", utxos[0])
    await story.step("no limits", "ListUnspent")
    await story.step("crossed limits", "WalletKit.ListUnspent", min_confs=3, max_confs=2)
    await story.step("unconfirmed and deep", "WalletKit.ListUnspent", min_confs=1, unconfirmed_only=True)
    coin = {key: utxos[0]["outpoint"][key] for key in ("txid_str", "output_index")}
    await story.step("lease", "LeaseOutput", id=LEASE, outpoint=coin)
    await story.step("lease of another", "LeaseOutput", id=OTHER_LEASE, outpoint=coin)
    await story.step("lease without id", "LeaseOutput", outpoint=coin)
    await story.step("lease of nothing", "LeaseOutput", id=LEASE, outpoint={"txid_str": "ab" * 32})
    await story.step("leases", "ListLeases")
    story.record(
        "leased is unlisted", len(utxos) - len((await story.me.call("WalletKit.ListUnspent"))["utxos"])
    )
    story.record("locked", (await story.me.call("WalletBalance"))["locked_balance"])
    await story.step("release of another", "ReleaseOutput", id=OTHER_LEASE, outpoint=coin)
    await story.step("release", "ReleaseOutput", id=LEASE, outpoint=coin)


async def refusals(story):
    send = {"addr": ELSEWHERE, "amount": 50_000, "sat_per_vbyte": 3}
    for label, change in {
        "no address": {"addr": "nonsense"},
        "other network": {"addr": ON_MAINNET},
        "too much": {"amount": 10**10},
        "dust": {"amount": 10},
        "too young": {"min_confs": 5_000},
        "amount and all": {"send_all": True},
        "rate and target": {"target_conf": 6},
        "two rates": {"sat_per_byte": 3},
        "confirmed and not": {"min_confs": 1, "spend_unconfirmed": True},
        "long label": {"label": "x" * 501},
    }.items():
        await story.step(f"send: {label}", "SendCoins", **send | change)
    await story.step("estimate without target", "WalletKit.EstimateFee", conf_target=0)
    await story.step("publish nothing", "PublishTransaction")
    await story.step("label of a stranger", "LabelTransaction", txid=b"\7" * 32, label="x")
    await story.step("unknown transaction", "GetTransaction", txid="ab" * 32)


async def sending(story):
    await story.step("feerate", "WalletKit.EstimateFee", conf_target=6)
    await story.step("fee", "EstimateFee", **{f"AddrToAmount[{ELSEWHERE}]": 50_000}, target_conf=6)
    news = story.stream("SubscribeTransactions")
    await story.step("deposits", "GetTransactions", max_transactions=1)
    txid = (
        await story.step("send", "SendCoins", addr=ELSEWHERE, amount=50_000, sat_per_vbyte=3, label="rent")
    )["txid"]
    story.name(txid, "rent")
    await story.in_mempool(txid)
    sent = await story.step("sent", "GetTransaction", txid=txid)
    story.record("amount and fee", int(sent["amount"]) + int(sent["total_fees"]))
    await story.step("publish again", "PublishTransaction", tx_hex=bytes.fromhex(sent["raw_tx_hex"]))
    name = bytes.fromhex(txid)[::-1]
    await story.step("second label", "LabelTransaction", txid=name, label="tea")
    await story.step("new label", "LabelTransaction", txid=name, label="tea", overwrite=True)
    await story.step("many", "SendMany", AddrToAmount={ELSEWHERE: 20_000, OTHER: 30_000}, sat_per_vbyte=2)
    height = await story.mine(1)
    # LND does not always announce its own unconfirmed transaction to a new subscriber
    told = await news.take(until=lambda each: each["tx_hash"] == txid and each["num_confirmations"])
    story.record("news", [[each["tx_hash"], each["num_confirmations"]] for each in told[-1:]])
    for label, page in {
        "all": {},
        "a page": {"index_offset": 1, "max_transactions": 2},
        "beyond": {"index_offset": 50},
        "one block": {"start_height": height, "end_height": height},
    }.items():
        found = await story.me.call("GetTransactions", **page)
        kept = sorted([each["num_confirmations"], each["label"]] for each in found["transactions"])
        order = [each["num_confirmations"] for each in found["transactions"]]
        story.record(f"transactions: {label}", found | {"transactions": kept, "order": order})
    for label, removed in {"nothing": "", "unknown": "ab" * 32, "confirmed": txid}.items():
        await story.step(f"remove: {label}", "WalletKit.RemoveTransaction", txid=removed)


async def bumping(story):
    address = (await story.me.call("NewAddress"))["address"]
    txid = (await story.alice.call("SendCoins", addr=address, amount=400_000, sat_per_vbyte=1))["txid"]
    found = await story.until(
        story.me, "WalletKit.ListUnspent", lambda found: found["utxos"], unconfirmed_only=True
    )
    story.record("a deposit", found)
    coin = {"txid_str": txid, "output_index": found["utxos"][0]["outpoint"]["output_index"]}
    await story.step("bump twice over", "BumpFee", outpoint=coin, sat_per_vbyte=9, target_conf=2)
    await story.step("bump nothing", "BumpFee", sat_per_vbyte=9)
    await story.step("bump", "BumpFee", outpoint=coin, sat_per_vbyte=20, immediate=True)
    await story.until(
        story.me, "GetTransactions", lambda found: len(found["transactions"]) == 2, start_height=-1
    )
    await story.mine(1)
    (old, *_) = (await story.me.call("WalletKit.ListUnspent", min_confs=5))["utxos"]
    await story.step("bump a confirmed one", "BumpFee", outpoint=old["outpoint"], sat_per_vbyte=20)
    await story.step("send all", "SendCoins", addr=ELSEWHERE, send_all=True, sat_per_vbyte=2)
    await story.step("what is left", "WalletBalance")
