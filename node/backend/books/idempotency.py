"""Idempotency keys: a call that is repeated with the same key runs once and returns the same answer.

The key is stored before the work starts, so a crash cannot make it run twice.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, TypeVar, cast

import msgspec

from node.backend.store.journal import Journal
from node.backend.store.store import Store
from node.backend.store.tables import (
    DELETE_OLD_IDEMPOTENCY_KEYS,
    IDEMPOTENCY_KEYS,
    IDEMPOTENCY_ROW_OF_KEY,
    IdempotencyKeyRow,
    only,
)
from node.crypto.hashes import sha256
from node.errors import AlreadyDone, ErrorCode, Invalid, Refused
from node.runtime.runtime import Runtime

KEPT_S = 30 * 86_400  # how long a key is remembered
MAX_KEY = 128  # characters
DIGEST_SIZE = 8  # bytes; it detects accidental reuse of a key, not deliberate collisions

Answer = dict[str, Any]
Result = TypeVar("Result", bound=Mapping[str, Any])
Work = Callable[[], Awaitable[Result]]
Resume = Callable[[str], Awaitable[Result]]
NOTED = "noted"  # the one field of an answer that is not known yet


class IdempotencyKeys:
    def __init__(self, runtime: Runtime, journal: Journal, store: Store) -> None:
        self._runtime = runtime
        self._journal = journal
        self._store = store
        self._running: dict[str, tuple[str, asyncio.Task[Answer]]] = {}  # with the call that it is for
        self._begun: dict[str, IdempotencyKeyRow] = {}

    async def run(
        self,
        key: str,
        name: str,
        asked: tuple[object, ...],
        work: Work[Result],
        *,
        resume: Resume[Result] | None = None,
    ) -> Result:
        """Run `work`, or return the answer of an earlier call with this key. Raises Refused.

        `asked` identifies the call, so that reuse of a key for another call is detected. With `resume`,
        `work` calls `note` when it takes effect. If the node stops before it answers, a repeated call gets
        the answer of `resume`; without recorded progress nothing was done, so `work` runs again.
        """
        if not key:
            return await work()
        if len(key) > MAX_KEY:
            raise Invalid(f"key: has {len(key)} characters; use at most {MAX_KEY}")
        call = f"{name} {sha256(msgspec.json.encode(asked))[:DIGEST_SIZE].hex()}"
        if key not in self._running:  # goes on when the caller has gone
            asking = asyncio.get_running_loop().create_task(self._ask(key, call, work, resume))
            self._running[key] = call, asking
            asking.add_done_callback(lambda _: self._running.pop(key))
        begun_for, asking = self._running[key]
        _check_call(begun_for, call)
        return cast("Result", await asyncio.shield(asking))

    def note(self, key: str, progress: str) -> None:
        """Store the argument for `resume`. Call it in the transaction that stores the work's effect."""
        if key:
            noted = self._begun[key]._replace(answer=msgspec.json.encode({NOTED: progress}))
            self._journal.write(IDEMPOTENCY_KEYS.put, *noted)

    async def _ask(self, key: str, call: str, work: Work[Any], resume: Resume[Any] | None) -> Answer:
        query = partial(IDEMPOTENCY_ROW_OF_KEY.read, self._store, key)
        known = only(await self._runtime.run_blocking("store", query))
        if known is not None:
            _check_call(known.call, call)
            if known.answer or resume is None:
                return await _answer_again(known, resume)
        begun_s = int(self._runtime.now())
        self._journal.write(DELETE_OLD_IDEMPOTENCY_KEYS, begun_s - KEPT_S)
        self._begun[key] = IdempotencyKeyRow(key, begun_s, call, b"")
        self._journal.write(IDEMPOTENCY_KEYS.put, *self._begun[key])
        try:
            await self._journal.stored()
            answer = await work()
        except Refused as error:
            answer = {"error": str(error), "done": isinstance(error, AlreadyDone), "code": error.error_code}
        finally:
            del self._begun[key]
        self._journal.write(
            IDEMPOTENCY_KEYS.put, *IdempotencyKeyRow(key, begun_s, call, msgspec.json.encode(answer))
        )
        await self._journal.stored()
        return _return_or_raise(answer)


async def _answer_again(known: IdempotencyKeyRow, resume: Resume[Any] | None) -> Answer:
    if not known.answer:
        raise AlreadyDone(
            "key: the node stopped during this request, and it may have been done; check before you retry with a new key",
            error_code=ErrorCode.OUTCOME_UNKNOWN,
        )
    answer = msgspec.json.decode(known.answer, type=Answer)
    return await resume(answer[NOTED]) if resume is not None and NOTED in answer else _return_or_raise(answer)


def _check_call(known: str, call: str) -> None:
    (name, _, _), (wanted, _, _) = known.partition(" "), call.partition(" ")
    if name != wanted:
        raise Refused(
            f"key: it was used for {name}; choose another for {wanted}", error_code=ErrorCode.KEY_REUSED
        )
    if known != call:
        raise Refused(
            f"key: it was used for another {name}; choose a new one", error_code=ErrorCode.KEY_REUSED
        )


def _return_or_raise(answer: Answer) -> Answer:
    if error := answer.get("error"):
        code = ErrorCode.parse(answer.get("code"))  # release 0.2.0 stored none
        raise (AlreadyDone if answer["done"] else Refused)(error, error_code=code)
    return answer
