"""The final checks of on-chain workloads: double-spent fundings, frozen UTXOs, deposits and claim fees."""

from lnsim.metrics.recorder import MetricsRecorder
from lnsim.process.api_client import CallFailed, calls
from lnsim.process.waiting import wait_until
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.run.host import HubHost
from lnsim.scenario.metrics import COUNTS
from lnsim.scenario.stage import StageChain
from lnsim.scenario.workloads import HUB

AFFORDABLE = "no HTLC is lost that the wallet could have paid for"
OWN_FUNDINGS = "the hub never double-spends a funding of its own"
NOT_FROZEN = "a funding that can never confirm frees its other inputs"
MIGRATION_TIMEOUT_S = 60.0
ANSWER_TIMEOUT_S = 60.0  # for a backend to be back
POLL_S = 0.5


async def learn_dead_fundings(ledger: ExpectedBalances, host: HubHost, recorder: MetricsRecorder) -> None:
    """Record the channels whose funding was double-spent by a confirmed transaction. Raises CallFailed."""
    violations = ledger.violations.setdefault(OWN_FUNDINGS, [])
    fundings: dict[str, str | None] = {}

    async def have_answered() -> bool:
        try:
            for node in ledger.nodes.values():
                fundings.update({c["channel_id"]: c["funding_txid"] for c in await calls(node).channels()})
        except CallFailed:
            return False
        return True

    await wait_until(have_answered, ANSWER_TIMEOUT_S, "all nodes list their channels", POLL_S)
    for channel_id, txid in fundings.items():
        if channel_id not in ledger.unfunded and txid and (spender := host.double_spender(txid)):
            ledger.unfunded.add(channel_id)
            recorder.count("fundings.double_spent")
            if host.was_sent(spender):
                violations.append(f"{HUB}: its transaction {spender[:8]} replaced its funding {txid[:8]}")


async def find_frozen_utxos(ledger: ExpectedBalances) -> None:
    """Check, by leasing each UTXO, that none is still locked: every funding has confirmed or long been dead."""
    if not ledger.unfunded:
        return
    hub, violations = ledger.nodes[HUB], ledger.violations.setdefault(NOT_FROZEN, [])
    for coin in await calls(hub).coins():
        try:
            await calls(hub).lease(coin=f"{coin['txid']}:{coin['output']}", holder="lnsim", for_s=1)
        except CallFailed as error:
            violations.append(f"{HUB}: a UTXO of {coin['sat']:,} sat is frozen after a funding died: {error}")


async def finish_migration(ledger: ExpectedBalances, host: HubHost, chain: StageChain) -> None:
    """Mine until the wallet migration has moved all UTXOs. Raises CallFailed."""

    async def is_over() -> bool:
        await chain.mine(1)
        try:
            status = await calls(ledger.nodes[HUB]).walletstatus()
        except CallFailed:
            return False
        if status["kind"] == "builtin":
            host.has_builtin_wallet()
        return status["migration"] is None or status["migration"]["state"] == "watching"

    await wait_until(is_over, MIGRATION_TIMEOUT_S, "the wallet migration is over", POLL_S)


def learn_deposits(ledger: ExpectedBalances, host: HubHost) -> None:
    for txid, (payer, sat) in ledger.deposits.items():
        if host.is_confirmed(txid):
            ledger.pushed(payer, 1_000 * sat)


def ask_oracle(ledger: ExpectedBalances, host: HubHost, recorder: MetricsRecorder) -> None:
    """In a fee market an HTLC may cost more than the wallet has, so the oracle alone judges those that were late."""
    verdict = host.judge_claims()
    ledger.violations[AFFORDABLE] = [f"{HUB}: {each}" for each in verdict.complaints]
    ledger.judged = {htlc.payment_hash.hex() for htlc in verdict.late}
    for figure in COUNTS["claims"]:
        recorder.count(f"claims.{figure}", getattr(verdict, figure))
