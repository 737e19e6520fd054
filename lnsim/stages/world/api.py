"""A simulated cluster's API. Calls run in the leading backend's process, and are lost if it is killed."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import msgspec

from lnsim.peers.worker.worker import typed
from lnsim.process.api_client import CALL_TIMEOUT_S, CallFailed, CallUnanswered
from lnsim.stages.world.database import LeasedStore
from lnsim.stages.world.runtime import KillPoint, WorldRuntime
from lnsim.stages.world.trace import WorldTrace
from node.backend.backend import Backend
from node.errors import Refused
from node.schema.api import CALLS, is_read_only

LATENCY_S = (0.000_2, 0.002)  # each way
CALLER = "api"


class WorldApi:
    """A `lnsim.process.api_client.CallableNode`; arguments and answers are plain data, as over HTTP."""

    def __init__(self, trace: WorldTrace, chance: random.Random) -> None:
        self._trace = trace
        self._random = chance
        self.on_serve: Callable[[Backend, WorldRuntime], None] = lambda *_: None
        self._serving: dict[WorldRuntime, Backend] = {}
        self._waiting: dict[asyncio.Future[Any], WorldRuntime] = {}

    def serve(self, backend: Backend, runtime: WorldRuntime) -> None:
        """Route calls to this backend until it exits or loses the lease."""
        self._serving[runtime] = backend
        runtime.process.detach.append(partial(self._lost, runtime))
        self.on_serve(backend, runtime)

    @property
    def backend(self) -> Backend | None:
        """The leading backend, if there is one."""
        runtime = self._leading()
        return None if runtime is None else self._serving[runtime]

    def _leading(self) -> WorldRuntime | None:
        for runtime, backend in self._serving.items():
            if not (isinstance(backend.store, LeasedStore) and backend.store.is_deposed):
                return runtime
        return None

    async def call(self, name: str, **arguments: Any) -> Any:
        """Raises CallFailed with the node's error message, or CallUnanswered if no answer comes."""
        await asyncio.sleep(self._random.uniform(*LATENCY_S))
        runtime = self._leading()
        if runtime is None:
            raise CallUnanswered(f"backend/{name}: connection refused")
        body = msgspec.json.encode(arguments)
        self._trace.note(CALLER, runtime.process.name, name, body)
        answer: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._waiting[answer] = runtime
        answering = partial(_answer, self._serving[runtime], name, msgspec.json.decode(body), answer)
        runtime.process.spawn(_and_die(answering, name, runtime), f"api {name}")
        try:
            async with asyncio.timeout(CALL_TIMEOUT_S):
                result = await answer
                await asyncio.sleep(self._random.uniform(*LATENCY_S))
        except TimeoutError as error:
            raise CallUnanswered(f"backend/{name}: no answer within {CALL_TIMEOUT_S:g} s") from error
        finally:
            del self._waiting[answer]
        return result

    def _lost(self, runtime: WorldRuntime) -> None:
        del self._serving[runtime]
        for answer, asked in self._waiting.items():
            if asked is runtime and not answer.done():
                answer.set_exception(CallUnanswered("backend: connection reset"))


async def _and_die(answering: Callable[[], Awaitable[None]], name: str, runtime: WorldRuntime) -> None:
    """Answer, then kill the backend if this is its chosen kill point: the caller now relies on the answer."""
    await answering()
    if not is_read_only(name) and runtime.is_due(KillPoint.AFTER_ANSWER):
        runtime.process.kill()


async def _answer(
    backend: Backend, name: str, arguments: dict[str, Any], answer: "asyncio.Future[Any]"
) -> None:
    """Run a call in the backend's process, and answer as its HTTP API would."""
    try:
        found = await _outcome(backend, name, arguments)
    except (Refused, TypeError) as error:
        _settle(
            answer, CallFailed(str(error), error_code=error.error_code if isinstance(error, Refused) else "")
        )
    except Exception:
        _settle(answer, CallFailed("internal error, see the log"))
        raise  # to the loop's handler, which is told of tasks that failed unseen
    else:
        _settle(answer, found)


async def _outcome(backend: Backend, name: str, arguments: dict[str, Any]) -> Any:
    if name not in CALLS:
        raise Refused(f"no such call; there are: {', '.join(CALLS)}")
    command = getattr(backend.commands, name)
    return msgspec.json.decode(msgspec.json.encode(await command(**typed(command, arguments))))


def _settle(answer: "asyncio.Future[Any]", outcome: Any) -> None:
    if answer.done():
        return
    if isinstance(outcome, CallFailed):
        answer.set_exception(outcome)
    else:
        answer.set_result(outcome)
