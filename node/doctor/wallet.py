"""`lnnode doctor` checks of the on-chain wallet that the database names."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Iterator
from contextlib import closing, suppress

from node.backend.chain.bitcoind.bitcoind_wallet import wallet_of
from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.chain.wallet import choice
from node.backend.store.sqlite_store import DATABASE
from node.config.model import BackendConfig
from node.doctor.database import contents
from node.doctor.finding import Finding, bad, good, warn
from node.doctor.wallet_progress import migration_text, rescan_text
from node.errors import Refused
from node.runtime.http.api_client import api_of, backend_at
from node.schema.wallet import WalletStatusInfo

ANSWER_S = 5.0


async def examine(config: BackendConfig, client: ChainClient) -> AsyncIterator[Finding]:
    """Raises Refused where bitcoind's wallet is needed and does not answer."""
    status = await asyncio.to_thread(_status, config)
    stored = status["kind"] if status else await asyncio.to_thread(_stored_kind, config)
    kind = choice.kind_of(config, stored)
    if config.wallet.kind not in ("", kind):
        finding = warn if kind == "builtin" and config.bitcoind.wallet else bad
        yield finding(
            f"wallet.kind: is {config.wallet.kind}, and the node's wallet is {kind}", "remove the setting"
        )
    if kind == "builtin":
        yield good("wallet: built in; the recovery words restore it")
    else:
        name = config.bitcoind.wallet
        yield good(f'wallet: "{name}" is loaded, {await wallet_of(client).wallet_balance()} sat')
        if await wallet_of(client).is_wallet_locked():
            yield warn(
                f'wallet: "{name}" is locked, no channel can be opened',
                "unlock it with bitcoin-cli walletpassphrase",
            )
    for each in under_way(status) if status else ():
        yield each


def under_way(status: WalletStatusInfo) -> Iterator[Finding]:
    if rescan := status["rescan"]:
        yield warn(
            f"wallet: rescanning, {rescan_text(rescan)}",
            "the balance may be incomplete until it ends; blockfilterindex=1 in bitcoin.conf speeds it up",
        )
    if (held := status["reserve_utxos"]) is not None and held < status["wanted_reserve_utxos"]:
        # one is enough to start: a fee bump splits its change when another needs a UTXO
        text = f"wallet: the anchor reserve has {held} of {status['wanted_reserve_utxos']} confirmed UTXOs"
        if held:
            yield good(f"{text}; `lnnode split-reserve` lets several force closes be bumped at once")
        else:
            yield warn(text, "send funds to `lnnode address`, or wait for them to confirm")
    if migration := status["migration"]:
        yield warn(
            f"wallet: migration: {migration_text(migration)}",
            "keep bitcoind's wallet loaded and backed up until `lnnode migrate-wallet --finish` has passed",
        )


def _status(config: BackendConfig) -> WalletStatusInfo | None:
    """None unless a backend of this release leads here."""
    try:
        return backend_at(api_of(config), ANSWER_S).walletstatus()
    except Refused:
        return None


def _stored_kind(config: BackendConfig) -> choice.WalletType | None:
    """None also where the database cannot be read: another check says so."""
    with suppress(Refused, sqlite3.Error):
        if config.database:
            found = contents(config)
            return choice.kind_in(found.wallet_kind, has_node=found.node_id is not None)
        place = (config.directory / DATABASE).absolute().as_uri()
        with closing(sqlite3.connect(f"{place}?mode=ro", uri=True, timeout=0)) as db:
            meta = dict(db.execute("SELECT key, value FROM meta WHERE key IN (?, 'node_id')", (choice.KEY,)))
        return choice.kind_in(meta.get(choice.KEY), has_node="node_id" in meta)
    return None
