"""Failover between several API addresses of one node: which to try next, and which calls to retry."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from msgspec.structs import replace

from node.rpc.errors import AlreadyExists, ApiError, InvalidArgument, OutcomeUnknown, Unreachable
from node.rpc.protocol import ApiAccess, ApiEndpoint, Arguments

MAX_ADDRESSES = 16
FAILOVER_S = 30.0  # for which a call looks for a leader: three times the default lease
# For each of several addresses, since a host that is down answers nothing: in the first round, and later.
FIRST_CONNECT_S, CONNECT_S = 0.8, 3.0
IDLE_S = 1.0  # without an answer; the leader may have been replaced since
PAUSE_S = 0.1  # after every address has failed
# These change nothing, so they are repeated when their answer is lost.
REPEATABLE = frozenset(
    {
        *("getinfo", "role", "alarms", "cluster", "members", "peers", "channels", "closes", "htlcs", "fees"),
        *("invoices", "received", "payments", "payment", "forwards", "wallet", "transactions", "coins"),
        *("decode", "offers", "offer"),
    }
)


def addresses_in(given: str | Sequence[str]) -> list[str]:
    """A text may list several, separated by commas. A socket's path may hold commas too."""
    if not isinstance(given, str):
        return list(given)
    parts = given.split(",")
    return parts if all(":" in each for each in parts) or not given.lstrip().startswith("unix:") else [given]


class ApiEndpoints:
    """The API addresses of one node, with one password and CA. The last one that answered is tried first."""

    def __init__(
        self, api: ApiAccess, field: str = "address", addresses: Sequence[str] | None = None
    ) -> None:
        """`addresses`: in place of those of `api`. Raises InvalidArgument."""
        addresses = addresses_in(api.address) if addresses is None else addresses
        if not 0 < len(addresses) <= MAX_ADDRESSES:
            raise InvalidArgument(f"{field}: has {len(addresses)} addresses; give 1 to {MAX_ADDRESSES}")
        connect_s = CONNECT_S if len(addresses) > 1 else None
        self.all = [ApiEndpoint(replace(api, address=each), field, connect_s) for each in addresses]
        self.first = 0
        self.answered_s: float | None = None

    @property
    def address(self) -> str:
        return ",".join(each.address for each in self.all)


class CallRetries:
    """The retries of one call: only if it did not arrive, changes nothing, or has an idempotency key."""

    def __init__(
        self,
        endpoints: ApiEndpoints,
        name: str,
        arguments: Arguments,
        clock: Callable[[], float],
        within_s: float,
    ) -> None:
        self._endpoints = endpoints
        self._clock = clock
        self._end_s = clock() + min(within_s, FAILOVER_S)
        self._is_read = name in REPEATABLE
        self._has_key = bool(arguments.get("key"))
        self._count = 0
        self._failures: dict[int, ApiError] = {}
        self._unknown: OutcomeUnknown | None = None
        self.index = endpoints.first

    @property
    def connect_s(self) -> float | None:
        count = len(self._endpoints.all)
        return None if count == 1 else FIRST_CONNECT_S if self._count < count else CONNECT_S

    @property
    def needs_leader_first(self) -> bool:
        """A call that cannot be repeated must not go to a leader that froze while this client was idle."""
        answered_s = self._endpoints.answered_s
        is_idle = answered_s is not None and self._clock() - answered_s > IDLE_S
        return is_idle and len(self._endpoints.all) > 1 and not (self._is_read or self._has_key)

    @contextmanager
    def finding_leader(self) -> Iterator[None]:
        """Around a call that only reads. Whatever else is wrong, the call itself reports."""
        try:
            yield
        except ApiError as error:
            if isinstance(error, Unreachable):
                raise
        self.index = self._endpoints.first

    def answered(self) -> None:
        self._endpoints.answered_s = self._clock()

    def pause_s(self, error: ApiError) -> float:
        """After a failure: the time to wait before the attempt at `index`. Raises the call's error if there is none."""
        count = len(self._endpoints.all)
        if count == 1:
            raise error
        if not isinstance(error, Unreachable | OutcomeUnknown):
            raise self._final(error)
        self._failures[self.index] = error
        self.index = self._endpoints.first = (self.index + 1) % count
        self._count += 1
        if isinstance(error, OutcomeUnknown):
            # The node's own verdict on a key would be the same at every address.
            is_lost = error.status in (0, 503) and not isinstance(error.__cause__, TimeoutError)
            if not (is_lost and (self._is_read or self._has_key)):
                raise error
            self._unknown = None if self._is_read else error
        if self._count % count:
            return 0.0
        if self._clock() < self._end_s:
            return PAUSE_S
        failures = "; ".join(map(str, self._failures.values()))
        raise self._final(Unreachable(f"no backend answers ({failures})"))

    def _final(self, error: ApiError) -> ApiError:
        """The error to raise. After a lost answer it is OutcomeUnknown, since the call may have taken effect."""
        if self._unknown is None or isinstance(error, AlreadyExists):
            return error
        return OutcomeUnknown(f"{self._unknown}. Repeated with its key: {error}")
