"""Wraps one of several bitcoinds, and reports its timeouts and invalid answers to the failover."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from msgspec import Struct

from node.backend.chain.bitcoind.chain_client import BitcoindRpcError, ChainUnavailable, CredentialsRefused
from node.backend.chain.bitcoind.client import BitcoindClient
from node.backend.chain.watch.chain_watcher import ChainNotifications
from node.chain.failover import FailoverEvent, InvalidAnswer, NoAnswer
from node.errors import MalformedMessage, Refused

ANSWER_S = 3.0  # then it counts as away. The call goes on, in case no other bitcoind can take it
BULK_ANSWER_S = 10.0  # for a block, or a batch of lookups on disk
# What parsing raises for a reply of the wrong shape.
MALFORMED = (LookupError, TypeError, ValueError, AttributeError, ArithmeticError, RecursionError)

T = TypeVar("T")
Question = Callable[[BitcoindClient], Awaitable[T]]


class Server(Struct, frozen=True):
    """A bitcoind as configured."""

    name: str  # its URL
    client: BitcoindClient
    hints: ChainNotifications | None = None
    zmq: str = ""


class MonitoredBitcoind:
    def __init__(self, index: int, server: Server, report: Callable[[FailoverEvent], None]) -> None:
        self.index = index
        self.server = server
        self._client = BitcoindClient(server.client.rpc.for_failover())
        self._report = report

    @property
    def is_trusted(self) -> bool:
        """Whether it is the primary, which is trusted as a single bitcoind is."""
        return self.index == 0

    async def ask(self, question: Question[T], within_s: float | None = None) -> T:
        """`question` raises MalformedMessage for an answer that cannot be true. Raises BitcoindRpcError, ChainUnavailable."""
        within_s = within_s or ANSWER_S
        late = NoAnswer(self.index, f"no answer within {within_s:g} s")
        timer = asyncio.get_running_loop().call_later(within_s, self._report, late)
        try:
            return await question(self._client)
        except MalformedMessage as error:
            raise self.report_invalid(str(error)) from error
        except (
            BitcoindRpcError,
            CredentialsRefused,
        ):  # an rpcwhitelist refuses one call, and serves the others
            raise
        except Refused as error:
            self._report(NoAnswer(self.index, str(error)))
            raise ChainUnavailable(f"{self.server.name}: {error}") from error
        except MALFORMED as error:
            raise self.report_invalid(f"a reply is malformed ({type(error).__name__})") from error
        finally:
            timer.cancel()

    def report_invalid(self, why: str) -> ChainUnavailable:
        self._report(InvalidAnswer(self.index, why))
        return ChainUnavailable(f"{self.server.name}: {why}")
