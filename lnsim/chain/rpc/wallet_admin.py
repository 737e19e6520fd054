"""RPC: creating, loading and encrypting wallets."""

from typing import Any

from lnsim.chain.rpc.errors import (
    PARAMETER,
    WALLET,
    WALLET_ALREADY_LOADED,
    WALLET_NOT_FOUND,
    WRONG_ENCRYPTION_STATE,
    WRONG_PASSPHRASE,
    RpcMethodError,
)
from lnsim.chain.rpc.protocol import method
from lnsim.chain.rpc.session import RpcContext
from lnsim.chain.rpc.wallet_history import last_block_json
from lnsim.chain.wallet import EmbeddedWallet

MAX_UNLOCKED_S = 100_000_000


@method
def createwallet(
    session: RpcContext,
    wallet_name: str,
    disable_private_keys: bool = False,
    blank: bool = False,
    passphrase: str = "",
    avoid_reuse: bool = False,
    descriptors: bool = True,
    load_on_startup: bool | None = None,
) -> Any:
    if session.wallets.exists(wallet_name):
        raise RpcMethodError(
            WALLET,
            "Wallet file verification failed. Failed to create database path. Database already exists.",
        )
    wallet = session.wallets.create(wallet_name)
    wallet.passphrase = passphrase or None
    wallet.private_keys_enabled = not disable_private_keys
    wallet.has_keys = not (blank or disable_private_keys)
    _set_startup(session, wallet_name, load=load_on_startup)
    return {"name": wallet_name}


@method
def loadwallet(session: RpcContext, filename: str, load_on_startup: bool | None = None) -> Any:
    if filename in session.wallets.loaded:
        raise RpcMethodError(WALLET_ALREADY_LOADED, f'Wallet "{filename}" is already loaded.')
    if not session.wallets.exists(filename):
        raise RpcMethodError(WALLET_NOT_FOUND, "Wallet file verification failed. Path does not exist.")
    session.wallets.load(filename)
    _set_startup(session, filename, load=load_on_startup)
    return {"name": filename}


@method
def unloadwallet(
    session: RpcContext, wallet_name: str | None = None, load_on_startup: bool | None = None
) -> Any:
    name = session.wallet.name if wallet_name is None else wallet_name
    if name not in session.wallets.loaded:
        raise RpcMethodError(WALLET_NOT_FOUND, "Requested wallet does not exist or is not loaded")
    session.wallets.unload(name)
    _set_startup(session, name, load=load_on_startup)
    return {}


@method
def restart(session: RpcContext) -> Any:
    """Not in Core: reset the wallets as a restart of bitcoind does."""
    session.wallets.restart()


@method
def listwallets(session: RpcContext) -> Any:
    return list(session.wallets.loaded)


@method
def listwalletdir(session: RpcContext) -> Any:
    return {"wallets": [{"name": name} for name in session.wallets.names()]}


@method
def getwalletinfo(session: RpcContext) -> Any:
    wallet = session.wallet
    shown = {
        "walletname": wallet.name,
        "format": "memory",
        "txcount": len(wallet.transactions),
        "private_keys_enabled": wallet.private_keys_enabled,
        "descriptors": True,
        "scanning": False,
        "lastprocessedblock": last_block_json(session),
    }
    if wallet.passphrase is not None:
        shown["unlocked_until"] = 0 if wallet.needs_passphrase else wallet.unlocked_until_s
    return shown


@method
def encryptwallet(session: RpcContext, passphrase: str) -> Any:
    wallet = session.wallet
    if wallet.passphrase is not None:
        text = "Error: running with an encrypted wallet, but encryptwallet was called."
        raise RpcMethodError(WRONG_ENCRYPTION_STATE, text)
    if not passphrase:
        raise RpcMethodError(PARAMETER, "passphrase cannot be empty")
    wallet.passphrase = passphrase
    return "wallet encrypted"


@method
def walletpassphrase(session: RpcContext, passphrase: str, timeout: int) -> Any:
    wallet = _encrypted(session, "walletpassphrase")
    if timeout < 0:
        raise RpcMethodError(PARAMETER, "Timeout cannot be negative.")
    if not passphrase:
        raise RpcMethodError(PARAMETER, "passphrase cannot be empty")
    if passphrase != wallet.passphrase:
        raise RpcMethodError(WRONG_PASSPHRASE, "Error: The wallet passphrase entered was incorrect.")
    wallet.unlocked_until_s = int(session.chain.now()) + min(timeout, MAX_UNLOCKED_S)


@method
def walletlock(session: RpcContext) -> Any:
    _encrypted(session, "walletlock").unlocked_until_s = 0


def _encrypted(session: RpcContext, called: str) -> EmbeddedWallet:
    if session.wallet.passphrase is None:
        text = f"Error: running with an unencrypted wallet, but {called} was called."
        raise RpcMethodError(WRONG_ENCRYPTION_STATE, text)
    return session.wallet


def _set_startup(session: RpcContext, name: str, *, load: bool | None) -> None:
    if load:
        session.wallets.load_on_startup.add(name)
    elif load is not None:
        session.wallets.load_on_startup.discard(name)
