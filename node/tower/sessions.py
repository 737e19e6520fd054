"""The tower's sessions: wtwire's rules for each request, and the limits on storage."""

import ipaddress
from collections import Counter
from collections.abc import Sequence
from functools import partial

from node.bitcoin.justice import BLOB_SIZE, BlobType
from node.config.tower import TowerConfig
from node.errors import Refused
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.tower.store import TowerSession, TowerStore
from node.wire import wtwire
from node.wire.wtwire import ReplyCode

LANE = "store"
MAX_FEERATE_PER_KW = 1 << 32
IPV6_PREFIX = 48  # what one customer gets

SessionKey = tuple[bytes, bool]  # the client's key, and whether it came to the public port

log = logs.get("tower")


def source_of(host: str) -> str:
    """What per-address limits count; empty for an address that is exempt."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return ""
    if isinstance(address, ipaddress.IPv6Address):
        address = address.ipv4_mapped or address
    if address.is_loopback:
        return ""
    if address.version == 4:
        return str(address)
    return str(ipaddress.IPv6Network((int(address), IPV6_PREFIX), strict=False))


class TowerSessions:
    """A session reserves all its states when it is created, so one that was accepted never finds the tower full.

    The caller has at most one request of each session under way.
    """

    def __init__(self, runtime: Runtime, config: TowerConfig, store: TowerStore) -> None:
        self._runtime = runtime
        self._config = config
        self._store = store
        self._sessions: dict[SessionKey, TowerSession] = {}
        self._reserved_by_source = Counter[str]()
        # by whether they are public
        self.counts, self.reserved, self.states = Counter[bool](), Counter[bool](), Counter[bool]()
        self.failure = ""  # of the last write
        for session in store.sessions():
            self._sessions[session.key, bool(session.is_public)] = session
            self._count(session, 1)

    def _count(self, session: TowerSession, sign: int) -> None:
        is_public = bool(session.is_public)
        self.counts[is_public] += sign
        self.reserved[is_public] += sign * session.max_updates
        self.states[is_public] += sign * session.applied
        self._reserved_by_source[session.source] += sign * session.max_updates
        if not self._reserved_by_source[session.source]:
            del self._reserved_by_source[session.source]

    async def create(
        self, key: SessionKey, request: wtwire.CreateSession, host: str
    ) -> wtwire.CreateSessionReply:
        known, is_public = self._sessions.get(key), key[1]
        if known is not None and known.applied:
            return wtwire.CreateSessionReply(ReplyCode.ALREADY_EXISTS, known.applied)
        if code := _rejection_code(request):
            return wtwire.CreateSessionReply(code)
        session_params = request.blob_type, request.feerate_per_kw, request.max_updates
        if known is not None and session_params == (known.blob_type, known.feerate_per_kw, known.max_updates):
            return wtwire.CreateSessionReply(ReplyCode.OK)
        session = TowerSession(0, key[0], is_public, source_of(host) if is_public else "", *session_params, 0)
        self._count(session, 1)  # before the write, during which others ask
        try:
            if limit := self._exceeded_setting(session):
                log.warning("tower_session_refused", limit=limit)
                return wtwire.CreateSessionReply(ReplyCode.TEMPORARY_FAILURE)
            made = await self._runtime.run_blocking(LANE, partial(self._store.create, session))
        except Refused as error:
            return wtwire.CreateSessionReply(self._note_store_failure(error))
        finally:
            self._count(session, -1)
        self._replace(key, made)
        return wtwire.CreateSessionReply(ReplyCode.OK)

    def _exceeded_setting(self, session: TowerSession) -> str:
        """The setting that the counts are above, if any."""
        public = self._config.public
        if not session.is_public:
            return "max_states" if self.reserved[False] > self._config.max_states else ""
        if self.reserved[True] > public.max_states:
            return "public.max_states"
        if session.source and self._reserved_by_source[session.source] > public.max_states_per_address:
            return "public.max_states_per_address"
        return "public.max_sessions" if self.counts[True] > public.max_sessions else ""

    async def update(
        self, key: SessionKey, updates: Sequence[wtwire.StateUpdate]
    ) -> list[wtwire.StateUpdateReply]:
        """The replies, once the states are durable. They end with the first that is refused."""
        if (session := self._sessions.get(key)) is None:
            return [wtwire.StateUpdateReply(ReplyCode.PERMANENT_FAILURE)]
        states, refusal, applied = [], [], session.applied
        for update in updates:
            if code := _refusal(update, session.max_updates, applied):
                refusal.append(wtwire.StateUpdateReply(code, applied))
                break
            applied = update.sequence
            states.append((applied, update.hint, update.blob))
        if states:
            try:
                await self._runtime.run_blocking(LANE, partial(self._store.add, session, states))
            except Refused as error:
                return [wtwire.StateUpdateReply(self._note_store_failure(error), session.applied)]
            self._replace(key, session._replace(applied=applied))
        return [*(wtwire.StateUpdateReply(ReplyCode.OK, sequence) for sequence, _, _ in states), *refusal]

    async def delete(self, key: SessionKey) -> wtwire.DeleteSessionReply:
        if (session := self._sessions.get(key)) is None:
            return wtwire.DeleteSessionReply(ReplyCode.NOT_FOUND)
        try:
            await self._runtime.run_blocking(LANE, partial(self._store.delete, session))
        except Refused as error:
            return wtwire.DeleteSessionReply(self._note_store_failure(error))
        self._replace(key, None)
        return wtwire.DeleteSessionReply(ReplyCode.OK)

    def _replace(self, key: SessionKey, session: TowerSession | None) -> None:
        self.failure = ""
        if (before := self._sessions.pop(key, None)) is not None:
            self._count(before, -1)
        if session is not None:
            self._sessions[key] = session
            self._count(session, 1)

    def _note_store_failure(self, error: Refused) -> ReplyCode:
        if str(error) != self.failure:
            log.error("tower_store_failed", error=str(error))
        self.failure = str(error)
        return ReplyCode.TEMPORARY_FAILURE


def _rejection_code(request: wtwire.CreateSession) -> ReplyCode:
    if request.blob_type not in tuple(BlobType):
        return ReplyCode.REJECT_BLOB_TYPE
    if request.reward_base or request.reward_rate:
        return ReplyCode.REJECT_REWARD_RATE
    if not wtwire.MIN_FEERATE_PER_KW <= request.feerate_per_kw <= MAX_FEERATE_PER_KW:
        return ReplyCode.REJECT_SWEEP_FEERATE
    return ReplyCode.OK if request.max_updates else ReplyCode.REJECT_MAX_UPDATES


def _refusal(update: wtwire.StateUpdate, max_updates: int, applied: int) -> ReplyCode:
    if len(update.blob) != BLOB_SIZE or update.sequence <= update.last_applied:
        return ReplyCode.PERMANENT_FAILURE
    if update.sequence > max_updates:
        return ReplyCode.MAX_UPDATES_EXCEEDED
    # a client repeats the last one if it did not get the reply
    return ReplyCode.OK if update.sequence in (applied, applied + 1) else ReplyCode.OUT_OF_ORDER
