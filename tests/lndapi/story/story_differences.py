"""Where lnd-api deliberately differs from LND: each reason, with its places.

A place is "chapter/step: path.of.a.field", where `*` matches anything.
"""

DELIBERATE = {
    "lnd-api names its own implementation, subservers and settings": (
        "node/info: version",
        "node/info: commit_hash",
        "node/version: commit",
        "node/version: go_version",
        "node/version: build_tags",
        "node/debug info: config",
        "operator/subsystems: sub_systems",
        "operator/log level: sub_systems",
    ),
    "the node lists the features that it has; its BOLT 11 invoices have no route blinding (bit 25)": (
        "node/info: features",
        "channels/graph: nodes.2.features",
        "payments/*: *features.25",
    ),
    "readonly.macaroon may call LookupInvoiceV2, as in earlier releases": (
        "node/readonly looks up an invoice: error.*",
    ),
    "LND passes on the text of a library; the node says what is wrong": (
        "payments/refused payment, no invoice: error.message",
        "payments/no invoice decoded: error.message",
        "payments/deleted, unknown: error.message",
        "channels/open: delay: error.message",
    ),
    "the node has its own deadlines, and reports those that it acts on": (
        "payments/hold invoice *, changes: 1.htlcs.0.expiry_height",
        "payments/intercepted: 0.auto_fail_height",
        "payments/keysend received: cltv_expiry",
    ),
    "the node has its own estimates of success probability, and of the feerate where bitcoind has none": (
        "payments/probability: probability",
        "wallet/feerate: sat_per_kw",
        "wallet/fee: *sat*",
        "operator/estimator: config.*",
    ),
    "a cancelled invoice has been paid nothing; LND goes on showing what it once held": (
        "payments/hold invoice cancelled, changes: 2.amt_paid*",
    ),
    "all channels share watchtower sessions of the anchor type, with 4,096 states each": (
        "node/a tower: session_info.*",
        "node/tower policy: max_updates",
    ),
    "the node names the watchtower session that it does not know": ("node/end a session: error.message",),
    "attempt ids are unique, but do not count from 0": ("payments/events of a payment: ?.incoming_htlc_id",),
    "an interceptor gets no onion": ("payments/intercepted: 0.onion_blob",),
    "channel backups are in the node's format": ("channels/one backup: chan_backup",),
    "no CHANNEL_UPDATE events: ThunderHub's client ends its subscription at the first one": (
        "channels/events of a payment: all",
    ),
    "only the node key signs, and nothing that could be the hash of gossip or of a transaction": (
        "operator/a digest: all",
        "operator/a channel key: all",
    ),
    "forwards are never deleted: `profit` and `history` are computed from them": (
        "operator/delete forwards: all",
    ),
    "no shim is registered ahead of an open": ("operator/register: error.*",),
    "only a channel that was never funded is abandoned, so its close type is FUNDING_CANCELED": (
        "operator/closed after that: 0",
    ),
    "a channel that a peer opens gets the configured limits": (
        "closes/bob's channel: remote_constraints.max_pending_amt_msat",
    ),
    "a peer's force close is pending at once; LND lists the channel as open until the third confirmation": (
        "closes/bob's in a block: total_limbo_balance",
        "closes/bob's in a block: waiting_close_channels.0",
    ),
    "the node does not sweep anchors after confirmation, so it does not count them": (
        "closes/limbo: *limbo_balance",
        "closes/pending sweeps: COMMITMENT_ANCHOR",
    ),
    "the sweeper has no budgets, bumps a close as a whole, and builds an HTLC transaction only when it is due": (
        "closes/pending sweeps: HTLC_OFFERED_TIMEOUT_SECOND_LEVEL_INPUT_CONFIRMED",
        "closes/pending sweeps: COMMITMENT_TIME_LOCK.budget",
        "closes/pending sweeps: COMMITMENT_TIME_LOCK.deadline_height",
        "closes/pending sweeps: COMMITMENT_TIME_LOCK.requested_sat_per_vbyte",
        "closes/limbo: *.pending_htlcs.0.outpoint",
    ),
    "the node has no forwarding packages": ("closes/*.num_forwarding_packages",),
    "the wallet has its own accounts and coin selection; its change is P2WPKH, where LND's is Taproot": (
        "wallet/accounts: ?.extended_public_key",
        "wallet/accounts: ?.master_key_fingerprint",
        "wallet/accounts: ?.derivation_path",
        "wallet/accounts: ?.*_key_count",
        "wallet/accounts of channel keys: all",
        "wallet/balance*: *_balance",
        "wallet/fee: inputs.0.txid_*",
        "wallet/sent: amount",
        "wallet/sent: total_fees",
        "wallet/sent: dest_addresses.0",
        "wallet/sent: output_details.1.*",
        "wallet/sent: previous_outpoints.0.outpoint",
    ),
    "a close that pays nothing straight to the wallet is not among its transactions": (
        "closes/labels: 0:closechannel:shortchanid-",
    ),
    "LND's figure is wrong: it misses channels at random, ignores the close fee, or counts spent UTXOs as leased": (
        "channels/network: *_degree",
        "channels/network: num_channels",
        "channels/network: total_network_capacity",
        "channels/network: *_channel_size*",
        "closes/closed: 0.chan_close.local_close_output.amount_sat",
        "wallet/what is left: locked_balance",
    ),
}
# These differ between two runs of LND too.
BY_CHANCE = (
    "channels/*lifetime",
    "channels/*uptime",
    "closes/bob's channel: *time",
    "channels/peers: peers.?.ping_time",
    "channels/*output_index",
    "wallet/*output_index",
    "operator/*output_index",
    "payments/*.channel_update.channel_flags",  # the direction follows from the node ids
)
