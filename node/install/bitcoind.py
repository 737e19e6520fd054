"""Chooses the bitcoind of a new configuration: from flags, by discovery on this host, or by asking."""

import asyncio
import grp
import hashlib
import hmac
import secrets
import stat
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import typer
from msgspec import Struct
from msgspec.structs import replace

from node.backend.chain.bitcoind.chain_client import BitcoindRpcError, CredentialsRefused
from node.backend.chain.bitcoind.rpc import BitcoindRpc
from node.config.addresses import join_address
from node.config.bitcoind import BitcoindFallbackConfig
from node.config.model import BitcoindConfig, LogConfig
from node.errors import Refused
from node.install.bitcoin_conf import CHAINS, BitcoindCandidate
from node.install.host import InstallHost, run
from node.install.service import say
from node.runtime.http.client import HttpClient
from node.runtime.logs import for_a_while
from node.standalone import credentials

WALLET = "lnnode"
RPC_USER = "lnnode"
PROBE_TIMEOUT_S, WALLET_TIMEOUT_S = 5.0, 120.0
HIDDEN_BY_UNIT = (Path("/home"), Path("/root"), Path("/tmp"), Path("/var/tmp"))  # noqa: S108 - ProtectHome, PrivateTmp
HOW_TO_NAME = "name it with --bitcoin-dir, or with --bitcoind-url, --bitcoind-user and --bitcoind-password"


class ReachableBitcoind(Struct, frozen=True):
    """A bitcoind that has answered, with its network and height."""

    config: BitcoindConfig
    network: str
    height: int = 0  # of its best header: it may still be downloading blocks
    is_syncing: bool = False  # on a public network: even its headers may be far from complete


def choose(given: BitcoindConfig, local: Iterable[BitcoindCandidate], network: str) -> ReachableBitcoind:
    """Choose the bitcoind. `given` has the flags, with an empty `url` if none was given. Raises Refused."""
    if given.url:
        return _reach_given_bitcoind(given, local, network)
    found, failures = [], []
    for each in (each for each in local if network in ("", each.network)):
        try:
            found.append(_probe(_fill_in_credentials(given, each), network))
        except Refused as error:
            failures.append(f"{each.url}: {error}")
    if len(found) == 1:
        return found[0]
    if found:
        networks = [each.network for each in found]
        listed = ", ".join(f"{each.network} at {each.config.url}" for each in found)
        if not sys.stdin.isatty() or len(set(networks)) < len(networks):
            raise Refused(
                f"several bitcoinds run here: {listed}; choose one with --network or --bitcoind-url"
            )
        while (chosen := typer.prompt(f"Network ({', '.join(networks)})")) not in networks:
            say(f"bitcoind runs on {listed}")
        return found[networks.index(chosen)]
    missing = "; ".join([f"found no running bitcoind{f' on {network}' if network else ''}", *failures])
    if not sys.stdin.isatty():
        raise Refused(f"{missing}; start it, or {HOW_TO_NAME}")
    say(missing)
    return _reach_given_bitcoind(
        replace(given, url=typer.prompt("URL of bitcoind's RPC, as http://HOST:PORT")), (), network
    )


def fallback(
    given: BitcoindFallbackConfig, local: Iterable[BitcoindCandidate], network: str
) -> BitcoindConfig:
    """One that answers on the node's network, with its ZMQ endpoint. Raises Refused."""
    found = _reach_given_bitcoind(
        BitcoindConfig(given.url, given.user, given.password), local, "", "--fallback"
    )
    if found.network != network:
        raise Refused(f"--fallback-url: {given.url} is on {found.network}, and the node on {network}")
    return found.config


def _reach_given_bitcoind(
    given: BitcoindConfig, local: Iterable[BitcoindCandidate], network: str, flag: str = "--bitcoind"
) -> ReachableBitcoind:
    if "@" in given.url:  # not shown: it holds a password
        raise Refused(f"{flag}-url: holds credentials; give them as {flag}-user and {flag}-password")
    if not given.url.startswith(("http://", "https://")):
        raise Refused(f"{flag}-url: {given.url!r:.80} is not a URL; use http://HOST:PORT")
    url = given.url.rstrip("/").replace("//localhost:", "//127.0.0.1:")
    config = next((_fill_in_credentials(given, each) for each in local if each.url == url), given)
    if not config.cookie_file and not (config.user and config.password):
        if not sys.stdin.isatty():
            cookie = ", or --bitcoind-cookie" if flag == "--bitcoind" else ""
            raise Refused(
                f"bitcoind at {given.url}: no credentials; give {flag}-user and {flag}-password{cookie}"
            )
        user = config.user or typer.prompt(f"{given.url}: bitcoind's RPC user")
        password = config.password or typer.prompt(f"bitcoind's RPC password for {user}", hide_input=True)
        config = replace(config, user=user, password=password)
    try:
        return _probe(config, network)
    except Refused as error:
        raise Refused(f"bitcoind at {config.url}: {error}") from error


def _fill_in_credentials(given: BitcoindConfig, found: BitcoindCandidate) -> BitcoindConfig:
    if given.user or given.cookie_file:
        return replace(given, url=found.url)
    return replace(
        given, url=found.url, user=found.user, password=found.password, cookie_file=found.cookie_file
    )


def _probe(config: BitcoindConfig, wanted: str) -> ReachableBitcoind:
    info = _call(config, "getblockchaininfo")
    name = info["chain"]
    network = CHAINS[name].network if name in CHAINS else name
    if wanted not in ("", network):
        raise Refused(f"is on {network}, and --network says {wanted}")
    is_syncing = network != "regtest" and info["initialblockdownload"]
    config = replace(config, zmq=config.zmq or _zmq(config))
    return ReachableBitcoind(config, network, info["headers"], is_syncing)


def _zmq(config: BitcoindConfig) -> str:
    """The endpoint that publishes transactions, else blocks; `doctor` says what is missing."""
    try:
        published = {each["type"]: each["address"] for each in _call(config, "getzmqnotifications")}
    except (BitcoindRpcError, CredentialsRefused):  # built without ZMQ, or an rpcwhitelist
        return ""
    endpoint: str = published.get("pubrawtx") or published.get("pubhashblock", "")
    scheme, _, place = endpoint.partition("://")
    host, _, port = place.rpartition(":")
    if scheme == "tcp" and host in ("*", "0.0.0.0", "[::]"):  # noqa: S104 - read, not bound
        return f"tcp://{join_address(urlsplit(config.url).hostname or '', int(port))}"
    return endpoint.replace("unix:", "ipc://", 1)


def has_wallet(config: BitcoindConfig, name: str) -> bool:
    """Raises Refused if bitcoind does not answer: a restored node would else miss its wallet."""
    try:
        _call(config, "getwalletinfo", wallet=name, timeout_s=WALLET_TIMEOUT_S)
    except (
        BitcoindRpcError,
        CredentialsRefused,
    ):  # also with -disablewallet, and with an rpcwhitelist that lacks the call
        return False
    return True


def create_wallet(config: BitcoindConfig) -> None:
    """Unless it exists. Raises Refused."""
    try:
        _call(config, "getwalletinfo", wallet=config.wallet, timeout_s=WALLET_TIMEOUT_S)
    except BitcoindRpcError:
        try:
            _call(config, "createwallet", config.wallet, timeout_s=WALLET_TIMEOUT_S)
        except Refused as error:
            raise Refused(
                f"--wallet: bitcoind can neither load nor create {config.wallet!r}: {error}"
            ) from error
        say(f"created the wallet {config.wallet!r} in bitcoind")
    else:
        say(f"using the wallet {config.wallet!r} that bitcoind has")


def usable_by(config: BitcoindConfig, host: InstallHost, user: str) -> BitcoindConfig:
    """Give the unit's user credentials: the cookie, through its group if necessary, or else a new RPC password."""
    if not config.cookie_file or config.user or not host.is_system:
        return config
    cookie = Path(config.cookie_file).resolve()
    if not any(cookie.is_relative_to(each) for each in HIDDEN_BY_UNIT):
        status, readable = cookie.stat(), ["test", "-r", str(cookie)]
        if status.st_mode & stat.S_IRGRP and status.st_gid and not host.succeeds(user, readable):
            group = grp.getgrgid(status.st_gid).gr_name
            run("usermod", "--append", "--groups", group, user)
            say(f"added {user} to the group {group}, which may read {cookie}")
        if host.succeeds(user, readable):
            return config
    say(f"the backend's unit cannot read {cookie}, so it gets an RPC password of its own")
    return replace(config, cookie_file="", user=RPC_USER, password=secrets.token_urlsafe(32))


def check_credentials(config: BitcoindConfig) -> None:
    """Raises Refused with the line for bitcoin.conf, where bitcoind does not know our password."""
    try:
        _call(config, "getblockchaininfo")
    except CredentialsRefused as error:
        if not config.user:
            raise
        salt = secrets.token_hex(16)
        digest = hmac.new(salt.encode(), config.password.encode(), hashlib.sha256).hexdigest()
        raise Refused(
            f"bitcoind at {config.url} does not know the RPC user {config.user} with our password; add this line to bitcoin.conf, "
            f"restart bitcoind, and repeat this command:\nrpcauth={config.user}:{salt}${digest}"
        ) from error


def _call(
    config: BitcoindConfig,
    method: str,
    *params: Any,
    wallet: str | None = None,
    timeout_s: float = PROBE_TIMEOUT_S,
) -> Any:
    async def ask() -> Any:
        async with HttpClient(config.url) as http:
            rpc = BitcoindRpc(http, credentials(config), wallet=wallet, patience_s=0, timeout_s=timeout_s)
            return await rpc.call(method, *params)

    with for_a_while(LogConfig(level="error")):
        return asyncio.run(ask())
