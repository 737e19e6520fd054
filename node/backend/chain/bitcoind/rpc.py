"""A JSON-RPC client for bitcoind, with credentials, batches, timeouts and retries."""

import asyncio
from base64 import b64encode
from collections.abc import Awaitable, Callable, Sequence
from decimal import Decimal
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import quote

import msgspec

from node.backend.chain.bitcoind.chain_client import BitcoindRpcError, ChainUnavailable, CredentialsRefused
from node.runtime import logs

WARMING_UP = -28
NO_SUCH_WALLET, WALLET_IS_LOADED = -18, -35
NO_SUCH_METHOD = -32601  # built without that part, or started with -disablewallet
# matched by text, since its code is the generic wallet error
WALLET_IS_LOADING = "Wallet already loading"
TIMEOUT_S = 30.0
MAX_BATCH = 100  # a bigger batch would hold up other calls for long
RETRY_FIRST_S = 0.1
RETRY_MOST_S = 2.0
PATIENCE_S = 3.0  # of retries, before the caller gets ChainUnavailable
REMEDY = "start bitcoind, or correct bitcoind.url"
# Doing these twice would lock coins or pay twice.
NOT_IDEMPOTENT = frozenset({"fundrawtransaction", "sendtoaddress"})

Call = tuple[str, list[Any]]
Credentials = Callable[[], tuple[str, str]]
Sleep = Callable[[float], Awaitable[None]]


class HttpPostTransport(Protocol):
    async def post(
        self, path: str, body: bytes, headers: dict[str, str], timeout_s: float
    ) -> tuple[int, bytes]:
        """Raises ConnectionRefusedError where nothing was sent, OSError and TimeoutError."""
        ...


class BitcoindReply(msgspec.Struct, frozen=True):
    id: int = -1
    result: Any = None
    error: dict[str, Any] | None = None


class _RetryLater(Exception):  # noqa: N818 - says when, and never leaves this file
    """bitcoind did not take the request; it may be repeated."""


log = logs.get("bitcoind")

_encoder = msgspec.json.Encoder(decimal_format="number")
_single = msgspec.json.Decoder(BitcoindReply, float_hook=Decimal)
_batch = msgspec.json.Decoder(list[BitcoindReply], float_hook=Decimal)


class BitcoindRpc:
    """Calls methods by name. `wallet` goes into the path, so that several can be loaded; it is loaded when needed."""

    def __init__(
        self,
        transport: HttpPostTransport,
        credentials: Credentials,
        *,
        wallet: str | None = None,
        sleep: Sleep = asyncio.sleep,
        patience_s: float = PATIENCE_S,
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        self._transport = transport
        self._credentials = credentials
        self._sleep = sleep
        self._wallet = wallet
        self._path = "/" if wallet is None else f"/wallet/{quote(wallet, safe='')}"
        self._patience_s = patience_s
        self._timeout_s = timeout_s
        self._authorization = ""
        self._is_unreachable = self._is_one_of_several = False
        self._loading = asyncio.Lock()  # one call loads the wallet, however many miss it

    def for_failover(self) -> "BitcoindRpc":
        """The same server without its wallet, for a caller that has others to ask and its own logging and advice."""
        made = BitcoindRpc(
            self._transport,
            self._credentials,
            sleep=self._sleep,
            patience_s=RETRY_FIRST_S,
            timeout_s=self._timeout_s,
        )
        made._is_one_of_several = True
        return made

    @property
    def wallet(self) -> str | None:
        """The one that it was made for."""
        return self._wallet

    async def call(self, method: str, *params: Any) -> Any:
        """Return the call's result. Raises BitcoindRpcError, ChainUnavailable."""
        (reply,) = await self.batch([(method, list(params))])
        if self._wallet is not None and reply.error and reply.error.get("code") == NO_SUCH_WALLET:
            async with self._loading:  # bitcoind was restarted: it forgets what is loaded
                (loaded,) = await self.batch([("loadwallet", [self._wallet])])
            if loaded.error is None:
                log.info("wallet_loaded", wallet=self._wallet)
            elif loaded.error.get("code") != WALLET_IS_LOADED:
                return result_of(loaded)
            (reply,) = await self.batch([(method, list(params))])
        return result_of(reply)

    async def batch(self, calls: Sequence[Call]) -> list[BitcoindReply]:
        """One reply for each call, in order; raises ChainUnavailable."""
        replies: list[BitcoindReply] = []
        for start in range(0, len(calls), MAX_BATCH):
            replies += await self._with_retries(calls[start : start + MAX_BATCH])
        return replies

    async def _with_retries(self, calls: Sequence[Call]) -> list[BitcoindReply]:
        """Repeat what bitcoind did not take, with growing pauses, until patience ends."""
        waited_s, pause_s = 0.0, RETRY_FIRST_S
        while True:
            try:
                replies = await self._once(calls)
            except _RetryLater as why:
                self._note_unreachable(str(why))
                if waited_s >= self._patience_s:
                    raise ChainUnavailable(str(why)) from None
            else:
                self._note_reachable()
                return replies
            await self._sleep(pause_s)
            waited_s += pause_s
            pause_s = min(2 * pause_s, RETRY_MOST_S)

    def _note_unreachable(self, why: str) -> None:
        if not (self._is_unreachable or self._is_one_of_several):
            self._is_unreachable = True
            log.warning("bitcoind_away", why=why, patience_s=self._patience_s)

    def _note_reachable(self) -> None:
        if self._is_unreachable:
            self._is_unreachable = False
            log.info("bitcoind_back")

    async def _once(self, calls: Sequence[Call]) -> list[BitcoindReply]:
        requests = [{"id": n, "method": name, "params": params} for n, (name, params) in enumerate(calls)]
        body = _encoder.encode(requests[0] if len(requests) == 1 else requests)
        status, answer = await self._post(body, {name for name, _ in calls})
        if status == 503:
            raise _RetryLater("bitcoind's work queue is full")
        if status in (401, 403):
            why = f"bitcoind refuses our credentials (HTTP {status})"
            remedy = "correct bitcoind.user and bitcoind.password, or bitcoind.cookie_file"
            raise CredentialsRefused(self._with_remedy(why, remedy))
        try:
            replies = [_single.decode(answer)] if len(requests) == 1 else _batch.decode(answer)
        except msgspec.MsgspecError:
            raise ChainUnavailable(f"bitcoind answered HTTP {status} without JSON-RPC") from None
        if [reply.id for reply in replies] != list(range(len(requests))):
            replies = _sort_replies(replies, len(requests))
        for error in [reply.error for reply in replies if reply.error]:
            if error.get("code") == WARMING_UP:
                raise _RetryLater(f"bitcoind is starting: {error.get('message', '')}")
            if str(error.get("message", "")).startswith(WALLET_IS_LOADING):  # for somebody else
                raise _RetryLater("bitcoind is loading the wallet")
        return replies

    async def _post(self, body: bytes, methods: set[str]) -> tuple[int, bytes]:
        try:
            status, answer = await self._transport.post(self._path, body, self._headers(), self._timeout_s)
            if status == 401:  # bitcoind writes a new cookie whenever it starts
                self._authorization = ""
                headers = self._headers()
                status, answer = await self._transport.post(self._path, body, headers, self._timeout_s)
        except TimeoutError:
            raise ChainUnavailable(f"bitcoind did not answer within {self._timeout_s} s") from None
        except ConnectionRefusedError as error:
            raise _RetryLater(self._with_remedy(str(error), REMEDY)) from None
        except OSError as error:
            if methods & NOT_IDEMPOTENT:
                raise ChainUnavailable(f"the connection to bitcoind broke: {error}") from None
            raise _RetryLater(self._with_remedy(str(error), REMEDY)) from None
        return status, answer

    def _with_remedy(self, why: str, remedy: str) -> str:
        """Append the remedy, except in a failover setup: it names the primary's settings."""
        return why if self._is_one_of_several else f"{why}; {remedy}"

    def _headers(self) -> dict[str, str]:
        if not self._authorization:
            user, password = self._credentials()
            self._authorization = "Basic " + b64encode(f"{user}:{password}".encode()).decode()
        return {"Authorization": self._authorization, "Content-Type": "application/json"}


def result_of(reply: BitcoindReply) -> Any:
    """Return the result, or raise BitcoindRpcError for an error."""
    if reply.error is not None:
        raise BitcoindRpcError(int(reply.error.get("code", -1)), str(reply.error.get("message", "")))
    return reply.result


def cookie(path: Path) -> Credentials:
    """Credentials from bitcoind's cookie file, which is read again on each use."""

    def read() -> tuple[str, str]:
        user, _, password = path.read_text().partition(":")
        return user, password.strip()

    return read


def _sort_replies(replies: list[BitcoindReply], count: int) -> list[BitcoindReply]:
    by_id = {reply.id: reply for reply in replies}
    if len(by_id) != count or set(by_id) != set(range(count)):
        raise ChainUnavailable("bitcoind answered a batch with the wrong replies")
    return [by_id[n] for n in range(count)]
