"""The fields of the workloads that stages and generators read too, tagged by `run`. Their runners have the rest.

`start_s` counts from the moment everything is built; `duration_s` None means to the end of the scenario.
"""

from typing import Annotated, Any

from msgspec import Meta, Struct

Seconds = Annotated[float, Meta(ge=0)]
Positive = Annotated[int, Meta(gt=0)]
Rate = Annotated[float, Meta(gt=0)]
Share = Annotated[float, Meta(ge=0, le=1)]
Feerate = Annotated[int, Meta(ge=253, le=2_500_000)]  # sat/kw
AmountRange = tuple[Positive, Positive]

MAX_USERS = 10_000  # of a Python file: each is a task
HUB = "hub"  # the node under test, where a workload names payers and payees
ANY_FRONTEND = "frontend"  # a fault's `what`: any of them, drawn from the seed
BACKEND = "backend"  # of two, the one that leads just then
STANDBY = "standby"  # and the other
ALL_BACKENDS, ALL_FRONTENDS, PEERS = "backends", "frontends", "peers"
DATABASE, BITCOIND = "database", "bitcoind"


class Timed(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, tag_field="run"):
    start_s: Seconds = 0.0


class Lasting(Timed, frozen=True, kw_only=True):
    duration_s: Annotated[float, Meta(gt=0)] | None = None


class RateStage(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A part of a workload whose rate goes in a straight line from where it was to `rate_per_s`."""

    name: str = ""  # of its own metrics, as a workload's
    duration_s: Seconds  # 0: at once
    rate_per_s: Annotated[float, Meta(ge=0)]


class Payments(Lasting, frozen=True, kw_only=True, tag="payments"):
    """Payments at a rate, in stages of rising and falling rates, or by `users` who each begin the next one when the last
    has ended.
    """

    name: str = ""  # of its own metrics: NAME.payments.settled
    payers: tuple[str, ...]  # groups, or hub
    payees: tuple[str, ...]
    rate_per_s: Rate | None = None
    users: Positive | None = None
    stages: tuple[RateStage, ...] = ()  # from rate_per_s on, or from none
    ramp_s: Seconds = 0.0  # from nothing to the full rate, or the full number of users
    amount_msat: AmountRange = (1_000, 1_000_000)
    amounts: str = "log"  # log or uniform, between the two; or lognormal, with one amount as the mean
    keysend: Share = 0.5  # the others pay invoices
    multipart: Share = 0.0  # payments that are too large for any one channel of their payer
    # by routes that are found once, without invoices and retries: for load beyond that
    prepared: bool = False
    max_in_flight: Positive = 200  # at a rate, a payment beyond these is dropped
    timeout_s: Annotated[float, Meta(gt=0)] = 60.0
    arrivals: str = "poisson"  # or fixed: at even intervals; or interval: the same, with the first at start_s
    count: Positive | None = None  # stop after offering so many
    offers: Share = 0.0  # payments of a BOLT 12 offer of the payee; with keysend and multipart at most 1
    # of those: the offer hides the node id, as it always does without announced channels
    blinded: Share = 0.5
    jitter: Share = 0.0  # with `arrivals: interval`, each is longer or shorter by up to this share
    wait_first: bool = False  # with `arrivals: interval`, the first comes one interval after start_s
    pairs: str = "uniform"  # or capacity: payers and payees are weighted by their channels' capacity


class Script(Lasting, frozen=True, kw_only=True, tag="python"):
    """Users who do what a Python file says, again and again: `async def user(me)`, see lnsim.run.script."""

    file: str  # beside the scenario
    name: str = ""  # of its own metrics; without it the file's
    payers: tuple[str, ...]  # on whose nodes the users are, in turn
    users: Annotated[int, Meta(gt=0, le=MAX_USERS)] = 1
    options: dict[str, Any] = {}  # for the file to read: me.options
    timeout_s: Annotated[float, Meta(gt=0)] = 60.0


class Hodl(Lasting, frozen=True, kw_only=True, tag="hodl"):
    """Payments whose receivers hold their HTLCs, `in_flight` at a time, and then claim or (a share) fail them."""

    payers: tuple[str, ...]
    payees: tuple[str, ...]
    in_flight: Positive = 50
    hold_s: Rate = 5.0
    fail: Share = 0.5
    amount_msat: AmountRange = (1_000, 10_000)


class Wallets(Lasting, frozen=True, kw_only=True, tag="wallets"):
    """Each peer of a group is online and offline in turn, as a phone is, and `payers` pay its invoices.

    Wallets that start without a channel buy one from the hub with their first payment (LSPS2).
    """

    group: str
    payers: tuple[str, ...]
    online_s: Rate = 20.0  # on average; from nothing to twice as long
    offline_s: Rate = 3.0
    rate_per_s: Rate = 2.0  # of payments to all wallets together
    away: Share = 0.3  # payments whose wallet leaves as soon as it has made the invoice
    amount_msat: AmountRange = (10_000, 1_000_000)
    first_payment_msat: Positive = 20_000_000  # of a wallet that buys its channel
    max_in_flight: Positive = 200  # a payment beyond these is dropped, as is one while no wallet is online
    timeout_s: Annotated[float, Meta(gt=0)] = 60.0


class ConnectionChurn(Lasting, frozen=True, kw_only=True, tag="connection_churn"):
    """Light peers of a group leave and others come, each time with a new handshake."""

    group: str
    rate_per_s: Rate = 10.0
    ramp_s: Seconds = 0.0


class ReconnectStorm(Timed, frozen=True, kw_only=True, tag="reconnect_storm"):
    """A share of a group's connections is cut at once, and all of these peers come back as fast as they can."""

    group: str
    share: Share = 1.0
    every_s: Rate | None = None


class SyncStorm(Timed, frozen=True, kw_only=True, tag="sync_storm"):
    """Every light peer of a group asks for the whole graph at once, by ranges and ids or by a timestamp filter."""

    group: str
    queries: Share = 0.5  # by query_channel_range and query_short_channel_ids; the others by filter
    every_s: Rate | None = None


class GossipStorm(Lasting, frozen=True, kw_only=True, tag="gossip_storm"):
    """Light peers of a group send channel_updates of the background graph: new ones, repeated ones, invalid ones."""

    group: str
    rate_per_s: Rate = 100.0
    ramp_s: Seconds = 0.0
    duplicate: Share = 0.2
    invalid: Share = 0.1


class OnionFlood(Lasting, frozen=True, kw_only=True, tag="onion_flood"):
    """Light peers of a group send onion messages, each of a kind drawn from `ways`.

    relay: for a peer of the group; large: the same in 32 KB; to_hub: unknown content, with a reply path that starts at
    the hub; dead_end: for a node that is no peer; loop: through the hub ten times in a row; bad_hmac.
    """

    group: str
    rate_per_s: Rate = 500.0
    ramp_s: Seconds = 0.0
    ways: tuple[str, ...] = ("relay", "large", "to_hub", "dead_end", "loop", "bad_hmac")


class ChannelChurn(Lasting, frozen=True, kw_only=True, tag="channel_churn"):
    """Peers of a group open further channels with the node, use them, and close them again."""

    group: str
    rate_per_s: Rate = 0.5
    capacity_sat: Annotated[int, Meta(ge=20_000)] = 200_000
    open_for_s: Rate = 5.0
    interrupted: Share = 0.0  # channels whose peer disconnects when they are new, and amid their close
    announce: bool = False  # each enters the public graph, and leaves it with its close
    arrivals: str = "poisson"  # or fixed: at even intervals


class Rude(Lasting, frozen=True, kw_only=True, tag="rude"):
    """Connections that misbehave, each in one way drawn from `ways`.

    garbage: bytes that are no handshake; half_handshake: silence after act one; half_request: the same in HTTP, at the
    admin ports; slow_reader: asks for everything and reads nothing; ping_flood; oversized_query: a query for all ids
    again and again; tiny_query: the whole graph nineteen times, in three kilobytes; fake_open: open_channel, then
    silence; invented_funding: channels whose transactions nobody will see; open_and_error: an offer that is taken back,
    again and again; unknown_channel: messages for channels that there are not; tiny_warning: a thousand a second;
    nonsense: types that a node ignores, five hundred at once;
    invented_announcement: signed, of outputs that are no channels.
    """

    rate_per_s: Rate = 10.0
    ways: tuple[str, ...] = (
        "garbage",
        "half_handshake",
        "slow_reader",
        "ping_flood",
        "oversized_query",
        "fake_open",
        "half_request",
        "unknown_channel",
        "open_and_error",
        "tiny_warning",
        "nonsense",
        "tiny_query",
        "invented_funding",
        "invented_announcement",
    )
    max_open: Positive = 200


class InvalidHtlcs(Lasting, frozen=True, kw_only=True, tag="invalid_htlcs"):
    """Peers of a group offer the hub HTLCs that it must fail itself, each with the failure code of BOLT 4.

    To be forwarded: low_fee (1 msat short), low_cltv_delta (1 block short), expiry_too_soon, replay (the
    onion of a forward that has settled). To the hub: pay_twice, underpay, wrong_secret, cancelled_invoice,
    known_preimage (a keysend for the hash of a paid invoice), final_expiry_too_soon, final_amount and final_cltv (the
    HTLC is below what its onion says).
    """

    group: str
    rate_per_s: Rate = 2.0
    ways: tuple[str, ...] = (
        "low_fee",
        "low_cltv_delta",
        "expiry_too_soon",
        "replay",
        "pay_twice",
        "underpay",
        "wrong_secret",
        "cancelled_invoice",
        "known_preimage",
        "final_expiry_too_soon",
        "final_amount",
        "final_cltv",
    )


class Growth(Lasting, frozen=True, kw_only=True, tag="growth"):
    """Samples what the hub holds and what its calls cost as soak.*, and reports how much they grow as growth.*.

    For each sample the first two peers of the group pay each other and the hub, and the hub makes invoices that expire.
    """

    group: str
    every_s: Rate = 60.0
    repeats: Annotated[int, Meta(ge=1, le=100)] = 3  # of each call for one sample, which is their median


AREAS = ("wallet", "offers", "refunds", "blinded_paths", "lsp", "deadlines", "lsp_expiry", "force_close")
# These bring their own faults, so they run only where they are named, and without other workloads.
CALM_AREAS = ("relay", "payments", "splices", "gossip", "tower_client", "tower_server", "sweeps")
LSP_CLIENTS = 4
SWEEP_PEERS, SWEEP_DELAY_BLOCKS = 4, 100


class EdgeCases(Timed, frozen=True, kw_only=True, tag="edge_cases"):
    """Commands and HTLCs at the limits of the hub's rules, one case after the other, each with its expected outcome.

    The run lasts until all have ended. Where it has no other workload, every valid step has to succeed too.
    """

    group: str  # two of its peers pay and are paid
    clients: str = ""  # a group of four peers without channels, who buy them: for lsp and lsp_expiry
    areas: tuple[str, ...] = AREAS


class PossiblePayments(Timed, frozen=True, kw_only=True, tag="possible_payments"):
    """One payer makes payments to one payee that a maximum flow can carry with a tenth to spare. All have to settle.

    First a burst, then one to an invoice that was made during a disconnection, and then the largest that is possible.
    It needs a quiet network, so it is the only workload. The run lasts until all have ended.
    """

    payers: tuple[str, ...]  # groups, or hub
    payees: tuple[str, ...]
    burst: Annotated[int, Meta(ge=0, le=1_000)] = 20  # payments of 1,000 sat at once
    max_parts: Annotated[int, Meta(ge=1, le=16)] = 8


class Fault(Timed, frozen=True, kw_only=True):
    every_s: Rate | None = None  # again and again, to the end of the scenario


class Kill(Fault, frozen=True, kw_only=True, tag="kill"):
    """SIGKILL; the supervisor starts it again."""

    what: str  # frontend (any), f1, f2 ..., backend


class Restart(Fault, frozen=True, kw_only=True, tag="restart"):
    """SIGTERM, and started again."""

    what: str


class Pause(Fault, frozen=True, kw_only=True, tag="pause"):
    """SIGSTOP, and SIGCONT after `for_s`."""

    what: str
    for_s: Rate = 2.0


class RollingRestart(Timed, frozen=True, kw_only=True, tag="rolling_restart"):
    """One frontend after the other is stopped and started, the next once the last is back; then the backend, if asked."""

    pause_s: Seconds = 2.0
    backend: bool = False


class LinkFault(Fault, frozen=True, kw_only=True, tag="link"):
    """The link between a frontend and the backend: cut (closed, and refused), clogged (nothing moves), or delayed."""

    how: str  # cut, clog or delay
    what: str = ANY_FRONTEND
    for_s: Rate = 2.0
    delay_s: Rate = 0.1


class SlowDisk(Fault, frozen=True, kw_only=True, tag="slow_disk"):
    """Every commit of the backend takes this much longer."""

    delay_s: Rate = 0.05
    for_s: Rate = 5.0


class DatabaseAway(Fault, frozen=True, kw_only=True, tag="database_away"):
    """The backend's database does not answer; of the last transaction before that nobody heard that it was taken."""

    for_s: Rate = 3.0
    leader_alone: bool = False  # the standby reaches it, and takes over from a backend that is still there
    freezes: bool = False  # instead of failing, calls wait until the end


class DiskFault(Fault, frozen=True, kw_only=True, tag="disk_fault"):
    """The disk of the hub's backends is full or read_only. They exit at their next write, and cannot start."""

    how: str = "full"
    for_s: Rate = 12.0


class ClockJump(Fault, frozen=True, kw_only=True, tag="clock_jump"):
    """The system clock of the hub's processes is wrong by `by_s`, ahead or (negative) behind, and then right again."""

    by_s: Annotated[float, Meta(ge=-1e9, le=1e9)] = 31 * 86_400.0
    for_s: Rate = 12.0


class Partition(Fault, frozen=True, kw_only=True, tag="partition"):
    """The network fails between two roles.

    drop: nothing arrives, and dials get no answer. reject: connections are reset, and dials refused. reset: connections
    are reset, and new ones work. throttle: each connection carries `bytes_per_s`.
    """

    between: tuple[str, str]
    how: str = "drop"
    one_way: bool = False  # only from the first to the second; only the first sees a reset
    bytes_per_s: Annotated[int, Meta(ge=100)] | None = None
    for_s: Rate = 15.0


class HostLoss(Fault, frozen=True, kw_only=True, tag="host_loss"):
    """The host of a process vanishes for `for_s`: it closes no connection, and answers no dial."""

    what: str = BACKEND
    for_s: Rate = 15.0


class DiskHang(Fault, frozen=True, kw_only=True, tag="disk_hang"):
    """Writes to one backend's own disk do not return. Without a standby, its database is on that disk."""

    what: str = BACKEND
    for_s: Rate = 15.0


class DatabaseFailover(Fault, frozen=True, kw_only=True, tag="database_failover"):
    """The shared database is silent, then refuses connections, and after `for_s` is back with every commit."""

    for_s: Rate = 15.0


class RpcErrors(Fault, frozen=True, kw_only=True, tag="rpc_errors"):
    """A share of the hub's calls to bitcoind fails: with an RPC error, with HTTP 503, or executed but never answered."""

    share: Share = 0.2
    methods: tuple[str, ...] = ()  # RPC methods that fail; empty: all
    for_s: Rate = 5.0


class BitcoindRestart(Fault, frozen=True, kw_only=True, tag="bitcoind_restart"):
    """The bitcoind that the hub uses is killed, and comes back after `for_s` with its wallet unloaded and its UTXO locks gone."""

    for_s: Rate = 2.0
    freezes: bool = False  # instead it leaves calls unanswered, and loses nothing


class WalletFault(Fault, frozen=True, kw_only=True, tag="wallet_fault"):
    """The hub's wallet is locked (it needs its passphrase), unloaded (the hub may load it), or missing (it may not)."""

    how: str = "locked"
    for_s: Rate = 15.0


class DataLoss(Timed, frozen=True, kw_only=True, tag="data_loss"):
    """The hub's host fails, and starts again after `for_s` from what is restored.

    static_backup: the seed and the static channel backup. database: a database backup that is `age_s` old, started
    with --accept-older-database. snapshot: the whole data directory as it was `age_s` ago, which nothing marks as old.
    """

    restore: str = "static_backup"
    age_s: Rate = 2.0
    for_s: Rate = 2.0
    # of the backend afterwards, each at one of its first commits
    kills: Annotated[int, Meta(ge=0, le=10)] = 0
    # so long after `for_s` the disk fails again; the static channel backup stays
    again_after_s: Rate | None = None


class PeerOffline(Fault, frozen=True, kw_only=True, tag="peer_offline"):
    """A peer of the group has no connection for `for_s`; it still follows the chain."""

    group: str
    for_s: Rate = 5.0


HABITS = ("silent_while_unconfirmed", "first_path", "slow_signer", "stall", "leaves", "vanishes")
IN_USE = ("channel_reestablish", "revoke_and_ack", "commitment_signed")  # a stall at these holds up HTLCs
STALLS = (*IN_USE, "channel_ready", "announcement_signatures", "shutdown", "closing_complete")


class PeerHabit(Timed, frozen=True, kw_only=True, tag="peer_habit"):
    """A peer of the group behaves like another implementation, or like a slow or broken node.

    silent_while_unconfirmed: as LND, after a reconnection; first_path: all of the group request invoices as Core Lightning
    does; slow_signer: signs a funding in `for_s`; stall: falls silent about a channel at `message`; leaves, vanishes: the
    introduction nodes of a new offer of the hub close their channels, or go offline.
    """

    group: str
    habit: str
    message: str = "channel_reestablish"  # of a stall: the first that it leaves out
    connections: Positive = 1  # on which it stalls
    for_s: Annotated[float, Meta(gt=0, le=600)] = 300.0  # that a slow signer takes
    paths: Positive = 1  # of the offer, from the first: their introduction nodes leave or vanish


class Withdraw(Fault, frozen=True, kw_only=True, tag="withdraw"):
    """The hub sends on-chain funds to a peer of the group, by default all that it reports as free. It must keep its
    anchor reserve, and a withdrawal that it reports as replaced must not pay.
    """

    group: str
    subtract_fee: bool = True  # false: it names the free amount, so that the fee would come on top
    feerate_per_kw: Annotated[int, Meta(ge=253)] | None = None  # None: the estimate
    amount_sat: Positive | None = None  # in place of all that is free
    to_self: bool = False  # to an address of the hub's own wallet: a consolidation
    rbf_feerate_per_kw: Feerate | None = None  # it is replaced at this feerate, after `rbf_after_s`
    rbf_after_s: Seconds = 0.5
    rbf_less_fee: bool = False  # the payee pays for the replacement, and not the change


class Deposit(Fault, frozen=True, kw_only=True, tag="deposit"):
    """The wallet of a peer of the group pays the hub on-chain, in a block of its own."""

    group: str
    amount_sat: Annotated[int, Meta(ge=1_000, le=5_000_000)] = 1_000_000
    # that the hub hands out before the one that is paid
    unused_addresses: Annotated[int, Meta(ge=0, le=40)] = 0
    # it waits so long in the mempool, and then the block has a version with another txid
    replaced_after_s: Rate | None = None


class Open(Fault, frozen=True, kw_only=True, tag="open"):
    """The hub opens a channel with a peer of the group. `funds` says with what.

    wallet: UTXOs of its own choice. every_utxo: all that its wallet lists, also unconfirmed deposits. psbt: two opens
    side by side, for which an external wallet signs the same UTXO; the second pays a higher fee.
    """

    group: str
    funds: str = "wallet"
    capacity_sat: Annotated[int, Meta(ge=20_000, le=5_000_000)] | None = 200_000  # None: all that is free
    feerate_per_kw: Feerate | None = None  # None: the estimate


INTERRUPTIONS = ("disconnect", "frontend", "backend", "peer", "offline", "blocks", "stall", "force_close")
NEGOTIATION = (
    *("tx_init_rbf", "tx_ack_rbf", "tx_add_input", "tx_add_output", "tx_complete"),
    *("commitment_signed", "tx_signatures"),
)
SPLICE_MESSAGES = ("stfu", "splice_init", "splice_ack", *NEGOTIATION, "batch", "splice_locked")
OPEN_MESSAGES = ("open_channel2", "accept_channel2", *NEGOTIATION, "channel_ready")
SENT_ONCE = ("splice_init", "splice_ack", "open_channel2", "accept_channel2", "tx_init_rbf", "tx_ack_rbf")


class Negotiated(Fault, frozen=True, kw_only=True):
    """The fields of a funding transaction that the hub and a peer of the group build together."""

    group: str
    by: str = "any"  # hub, peer, any of the two, or both at once
    bumps: Annotated[int, Meta(ge=0, le=10)] = 0  # RBF attempts
    bump_by: str = "initiator"  # or other, or any
    confirms: str = "latest"  # or replaced: the first attempt; or commitment: that of the force close
    reorg: bool = False  # another attempt confirms first, and a reorg takes it back
    close: str | None = None  # hub or peer force-closes; or breach: the peer publishes a revoked commitment
    close_when: str = "locked"  # or pending, or confirmed
    # one of disconnect, frontend, backend, peer, offline, blocks, stall and force_close follows one of its messages
    interruptions: tuple[str, ...] = ()
    after: tuple[str, ...] = ()  # those messages; empty: any
    after_each_message: bool = False  # it is repeated for each interruption and each of its messages


class Splice(Negotiated, frozen=True, kw_only=True, tag="splice"):
    """A channel with a peer of the group is spliced, and carries a payment before the splice locks."""

    direction: str = "any"  # in, out, or any of the two
    amount_sat: AmountRange = (20_000, 200_000)  # a splice-out takes at most what can be spent


class DualOpen(Negotiated, frozen=True, kw_only=True, tag="dual_open"):
    """The hub and a peer of the group open a dual-funded channel. The acceptor adds what its policy says."""

    capacity_sat: Annotated[int, Meta(ge=20_000, le=5_000_000)] = 200_000  # the opener's part


class MigrateWallet(Timed, frozen=True, kw_only=True, tag="migrate_wallet"):
    """The hub moves from bitcoind's wallet to the built-in one."""

    feerate_per_kw: Feerate | None = None  # None: the estimate


class TorRestart(Fault, frozen=True, kw_only=True, tag="tor_restart"):
    """The tor that serves the onion service: SIGTERM, and started again at once."""


class TorKill(Fault, frozen=True, kw_only=True, tag="tor_kill"):
    """SIGKILL to that tor, which is started again after `for_s`."""

    for_s: Rate = 3.0


class TorControlCut(Fault, frozen=True, kw_only=True, tag="tor_control_cut"):
    """lntor's control connection is closed, and refused for `for_s`."""

    for_s: Rate = 2.0


class TorCircuits(Fault, frozen=True, kw_only=True, tag="tor_circuits"):
    """That tor closes all circuits of the service's clients, and the connections on them."""


class ForceClose(Fault, frozen=True, kw_only=True, tag="force_close"):
    """One side of a channel with a peer of the group publishes its commitment, whatever is pending in it."""

    group: str
    by: str = "any"  # hub, peer, or any of the two, drawn each time
    channels: Positive = 1  # so many at once, as far as the group has them


class Cheat(Fault, frozen=True, kw_only=True, tag="cheat"):
    """A peer of the group publishes the revoked commitment that gave it most."""

    group: str


class BreachWhileDown(Cheat, frozen=True, kw_only=True, tag="breach_while_down"):
    """Every backend of the hub goes down, a peer cheats, and blocks are mined until its delay is over."""

    tower_down: bool = False  # the tower misses the block with the breach
    reorg_depth: Annotated[int, Meta(ge=0, le=2)] = 0  # 1 undoes the penalty, and 2 the breach too


class Withhold(Fault, frozen=True, kw_only=True, tag="withhold"):
    """A peer of the group is paid and closes by force; the preimage is shown on the chain alone, or (a share) never.

    One that is `silent` closes nothing: it is gone, and the HTLC's expiry has the channel closed.
    """

    payers: tuple[str, ...]
    group: str
    never: Share = 0.0
    silent: bool = False
    amount_msat: AmountRange = (2_000_000, 10_000_000)


class Contest(Fault, frozen=True, kw_only=True, tag="contest"):
    """A peer of the group is paid, its channel closed by force, and it fights for the HTLCs on the chain.

    Once they have expired, and whoever forwarded them wants them back, it comes in one of these ways:
    late: takes all of them with one transaction that pays more; cycle: replaces each claim of others by its own, and
    that by something else, so that nothing is left; pin: a spend that is large, dear as a whole, and too cheap for any
    block; crowd: one with as many descendants as a mempool takes.
    """

    payers: tuple[str, ...]
    group: str
    ways: tuple[str, ...] = ("late", "cycle", "pin", "crowd")  # one of them each time
    payments: Annotated[int, Meta(ge=1, le=10)] = 2
    amount_msat: AmountRange = (5_000_000, 20_000_000)


class StuckHtlcs(Fault, frozen=True, kw_only=True, tag="stuck_htlcs"):
    """A channel with a peer of the group is force-closed with many HTLCs, all of which the hub has to claim on-chain.

    incoming: the peer pays hold invoices that the hub settles too late for the channel. outgoing: the hub pays hold
    invoices that the peer never settles. `by` is who closes: hub or peer, at once; deadline: the peer goes offline,
    and the hub closes when it must; race: the hub closes, and a block takes the peer's commitment instead.
    """

    group: str
    htlcs: Annotated[int, Meta(ge=1, le=483)] = 10
    direction: str = "incoming"
    by: str = "deadline"
    expiry_blocks: Annotated[int, Meta(ge=45, le=1_000)] = 50  # from when they are offered
    amount_msat: AmountRange = (20_000_000, 40_000_000)
    dust_htlcs: Annotated[int, Meta(ge=0, le=100)] = 0  # further ones, too small for an output


class Mine(Fault, frozen=True, kw_only=True, tag="mine"):
    blocks: Positive = 1


class Reorg(Fault, frozen=True, kw_only=True, tag="reorg"):
    """The chain takes back `depth` blocks and gets `depth` + 1 others."""

    depth: Annotated[int, Meta(ge=1, le=100)] = 1


class FeeSpike(Fault, frozen=True, kw_only=True, tag="fee_spike"):
    """The fee estimates are `feerate_per_kw` for `for_s`."""

    feerate_per_kw: Annotated[int, Meta(ge=253)] = 10_000
    for_s: Rate = 10.0
    # meanwhile blocks leave unconfirmed whatever pays less; None: they take what they took before
    min_feerate_per_kw: Annotated[int, Meta(ge=253)] | None = None


class FeeMarket(Timed, frozen=True, kw_only=True, tag="fee_market"):
    """Fees follow a trace, block by block: blocks take only what pays, the mempool evicts, and estimates lag and err.

    `trace` has pairs of a block, counted from 0 at `start_s`, and the sat/kw that it takes. Between two pairs the
    feerate changes by the same factor with each block. After the last, fees are as they were before.
    """

    trace: tuple[tuple[Annotated[int, Meta(ge=0)], Feerate], ...]
    mempool_share: Share = 0.3  # of what blocks take: the mempool evicts and rejects what pays less
    estimate_lag_blocks: Annotated[int, Meta(ge=0, le=144)] = 2
    # each block's estimates are up to 1 + this times too high, or as many times too low
    estimate_error: Annotated[float, Meta(ge=0, le=10)] = 0.3
    # the one for 144 blocks, over the next block's
    long_estimate_share: Annotated[float, Meta(gt=0, le=1)] = 0.5


class BlockStall(Fault, frozen=True, kw_only=True, tag="block_stall"):
    """No block for so long, whatever the chain's interval."""

    for_s: Rate = 10.0


class SkipTime(Fault, frozen=True, kw_only=True, tag="skip_time"):
    """Every node's clocks jump ahead, and a block is mined for each ten minutes. Payments at a rate pause meanwhile."""

    by_s: Annotated[float, Meta(ge=600, le=30 * 86_400)] = 86_400.0


def tag_of(workload: Timed | type[Timed]) -> str:
    return str(workload.__struct_config__.tag)


Workload = Timed  # any of `lnsim.scenario.registry`
PINS = frozenset({"pin", "crowd"})  # ways of a Contest that no block is to end
ByForce = ForceClose | Cheat | Withhold | Contest | StuckHtlcs
HostFault = DatabaseAway | DiskFault | ClockJump
ClusterFault = Partition | HostLoss | DiskHang | DatabaseFailover
BitcoindFault = RpcErrors | BitcoindRestart | WalletFault
TorFault = TorRestart | TorKill | TorControlCut | TorCircuits
