"""Calls for whoever wants to decide about forwards: gateways, and providers of channels that are made just in time."""

from collections.abc import AsyncIterator

from node.backend.api import given, views
from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.errors import Invalid
from node.payment.htlc import HtlcKey

ACTIONS = ("resume", "fail", "settle")


class ForwardCalls(Calls):
    async def intercept(self) -> AsyncIterator[View]:
        """HTLC interceptor: stream each HTLC before it is forwarded, including those for unknown SCIDs.

        Each waits for `answerforward`, and is failed back at `release_height` if unanswered. `forward` is
        null in the first line and in keepalives. Only one interceptor may be connected; shortly after it
        disconnects, waiting HTLCs are forwarded normally.
        """
        self._node.intercepting.check_listener()
        return self._intercepted()

    async def _intercepted(self) -> AsyncIterator[View]:
        async for held in self._node.intercepting.listen():
            yield {"forward": None if held is None else views.held_forward(held)}

    async def answerforward(
        self,
        *,
        channel_id: str,
        htlc_id: int,
        action: str,
        preimage: str | None = None,
        amount_msat: int | None = None,
        out_channel: str | None = None,
    ) -> View:
        """Resolve an intercepted HTLC, named by its incoming channel and id. The result is durable on return.

        `action` is `settle` (with `preimage`), `fail` or `resume`. With `resume`, `amount_msat` may lower the
        forwarded amount if the payee expects that, and `out_channel` may replace the outgoing channel.
        """
        if action not in ACTIONS:
            raise Invalid(f"action: {action!r:.40} is unknown; use one of {', '.join(ACTIONS)}")
        key, intercepting = (
            HtlcKey(self._record(channel_id).channel.channel_id, False, htlc_id),
            self._node.intercepting,
        )
        if (preimage is not None) != (action == "settle"):
            raise Invalid("preimage: is required with the action settle, and allowed with no other")
        if action != "resume" and (amount_msat, out_channel) != (None, None):
            raise Invalid(
                f"amount_msat and out_channel: apply to the action resume only; leave them out with {action}"
            )
        if preimage is not None:
            await intercepting.settle(key, given.hexed(preimage, "preimage"))
            return {}
        if action == "fail":
            intercepting.fail(key)
        else:
            intercepting.resume(key, amount_msat, *self._first(out_channel))
        await self._node.journal.stored()
        return {}
