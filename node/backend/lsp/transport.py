"""LSPS0: answers clients' requests within a rate limit, and makes our own to an LSP."""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping
from typing import TypeVar

import msgspec

from node.backend.link.session import Session
from node.backend.lsp.methods import Method
from node.backend.store.journal import Journal
from node.errors import ErrorCode, MalformedMessage, Refused
from node.inputs.text import printable
from node.payment.lsps import rpc
from node.payment.lsps.rpc import Json, LspsErrorCode, LspsRefused, LspsRequest, LspsResponse
from node.runtime import logs
from node.runtime.runtime import Runtime
from node.runtime.token_bucket import TokenBucket
from node.wire.codec import Unknown
from node.wire.ids import NodeId

PER_S, BURST = 1.0, 30.0  # requests of one client; as many again get an error, and the rest are dropped
ANSWER_S = 20.0
MAX_SAID = 200  # characters of an LSP's error

R = TypeVar("R")

log = logs.get("lsp")


class LspsTransport:
    def __init__(
        self,
        runtime: Runtime,
        journal: Journal,
        session_of: Callable[[NodeId], Session | None],
        methods: Mapping[str, Method],
    ) -> None:
        """Without `methods` no request is answered: a program behind the API may be the LSP."""
        self._runtime = runtime
        self._journal = journal
        self._session_of = session_of
        self._methods = methods
        self._buckets: dict[NodeId, TokenBucket] = {}
        self._asked: dict[tuple[NodeId, object], asyncio.Future[LspsResponse]] = {}
        self.outcomes = Counter(answered=0, refused=0, rate_limited=0)

    def receive(self, node_id: NodeId, payload: bytes) -> None:
        session = self._session_of(node_id)
        if session is None or not (self._methods or self._asked):
            return
        bucket = self._buckets.setdefault(node_id, TokenBucket(BURST, self._runtime.monotonic()))
        if bucket.refill(self._runtime.monotonic(), PER_S, BURST) <= -BURST:
            self.outcomes["rate_limited"] += 1
            return
        bucket.level -= 1
        try:
            message = rpc.parse(payload)
        except MalformedMessage as error:
            if self._methods:
                self._refuse(
                    session, None, LspsRefused(LspsErrorCode.PARSE_ERROR, str(error))
                )  # blip50.message.parse
            return
        if isinstance(message, LspsResponse):
            if (answer := self._asked.get((node_id, message.id))) is not None and not answer.done():
                answer.set_result(message)
        elif self._methods and bucket.level < 0:
            self._refuse(
                session,
                message.id,
                LspsRefused(LspsErrorCode.RATE_LIMITED, "make at most one request a second"),
            )
        elif self._methods:
            self._runtime.spawn(self._answer(session, message), "lsps request")

    async def _answer(self, session: Session, request: LspsRequest) -> None:
        try:
            result = await self._methods.get(request.method, _refuse_unknown_method)(session, request)
        except LspsRefused as refusal:
            self._refuse(session, request.id, refusal)
        except Exception:  # no peer's bytes may end the backend
            log.exception("internal_error", peer=session.node_id.hex(), method=request.method)
            self._refuse(session, request.id, LspsRefused(LspsErrorCode.INTERNAL_ERROR, "try again later"))
        else:
            self.outcomes["answered"] += 1
            self._send(session, rpc.result(request.id, result))

    def _refuse(self, session: Session, request_id: str | int | None, refusal: LspsRefused) -> None:
        self.outcomes["rate_limited" if refusal.rpc_code is LspsErrorCode.RATE_LIMITED else "refused"] += 1
        self._send(session, rpc.error(request_id, refusal))

    def _send(self, session: Session, payload: bytes) -> None:
        if not session.send_window.exhausted:  # an overflow would end a session that channels need
            session.post(self._journal, Unknown(rpc.MESSAGE_TYPE, payload))

    def prune(self) -> None:
        now_s = self._runtime.monotonic()
        self._buckets = {
            k: each for k, each in self._buckets.items() if each.refill(now_s, PER_S, BURST) < BURST
        }

    async def ask(self, node_id: NodeId, method: str, params: Json, kind: type[R]) -> R:
        """Send a request to an LSP, and return its result. Raises Refused."""
        if (session := self._session_of(node_id)) is None:
            raise Refused(
                f"node_id: {node_id.hex()} is not connected; connect to this peer first",
                error_code=ErrorCode.PEER_NOT_CONNECTED,
            )
        request_id = self._runtime.entropy(16).hex()
        answer = self._asked[node_id, request_id] = asyncio.get_running_loop().create_future()
        self._send(session, rpc.request(request_id, method, params))
        try:
            response = await asyncio.wait_for(answer, ANSWER_S)
            if response.error is not None:
                said = printable(response.error.message[:MAX_SAID])
                raise Refused(f"the LSP refused {method} with code {response.error.code}: {said}")
            return msgspec.convert(response.result, kind)
        except TimeoutError as error:
            raise Refused(
                f"node_id: no answer to {method} in {ANSWER_S:.0f} s; is this peer an LSP?"
            ) from error
        except msgspec.ValidationError as error:
            raise Refused(
                f"the LSP's answer to {method} is invalid: {printable(str(error)[:MAX_SAID])}"
            ) from error
        finally:
            del self._asked[node_id, request_id]


async def _refuse_unknown_method(*_: object) -> Json:
    # blip50.error.codes
    raise LspsRefused(LspsErrorCode.METHOD_NOT_FOUND, "method: is not served; see lsps0.list_protocols")
