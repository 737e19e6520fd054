"""Calls about what we ask for forwards."""

from msgspec.structs import asdict, replace

from node.backend.api import given, views
from node.backend.api.calls.calls import Calls
from node.backend.api.views import View
from node.backend.channels.channels import Record
from node.backend.graph.own_terms import NOTHING, Scope, amounts_msat
from node.channel.model import ENDED
from node.errors import Invalid
from node.payment import terms
from node.payment.terms import Setting, Source


class FeeCalls(Calls):
    async def fees(self) -> View:
        """Return each channel's routing policy, and where each value was set: channel, peer, node or configuration.

        `former_until_s` is the time until which the previous policy is still accepted.
        """
        own = self._node.announcer.own_terms
        default, sources = own.default()
        peers = [{"node_id": node_id.hex(), **setting.given} for node_id, setting in own.peers().items()]
        records = [r for r in self._node.channels.by_id.values() if r.channel.phase not in ENDED]
        return {
            "default": {**asdict(default), "from": _named(sources)},
            "peers": peers,
            "channels": [self._terms(record) for record in records],
        }

    async def setfees(
        self,
        *,
        channel_id: str | None = None,
        node_id: str | None = None,
        base_msat: int | None = None,
        ppm: int | None = None,
        cltv_delta: int | None = None,
        htlc_minimum_msat: int | None = None,
        htlc_maximum_msat: int | None = None,
        inbound_discount_base_msat: int | None = None,
        inbound_discount_ppm: int | None = None,
        disabled: bool | None = None,
        reset: bool = False,
    ) -> View:
        """Set the routing policy of a channel, of all channels with a peer, or, with neither, the node's default.

        Omitted values stay as they are, unless `reset` clears them. The change is stored and announced at
        once, and the previous policy is still accepted for a grace period. A `disabled` channel forwards
        nothing. Returns the channels whose policy changed.
        """
        scope: Scope = None
        if channel_id is not None and node_id is not None:
            raise Invalid(
                "node_id: cannot be combined with channel_id; give one, or neither for the default policy"
            )
        if channel_id is not None:
            scope = self._record(channel_id).channel.channel_id
        elif node_id is not None:
            scope = given.node_id(node_id)
        wanted = Setting(
            base_msat=base_msat,
            ppm=ppm,
            cltv_delta=cltv_delta,
            htlc_minimum_msat=htlc_minimum_msat,
            htlc_maximum_msat=htlc_maximum_msat,
            inbound_discount_base_msat=inbound_discount_base_msat,
            inbound_discount_ppm=inbound_discount_ppm,
            disabled=disabled,
        )
        node = self._node
        before = NOTHING if reset else node.announcer.own_terms.setting(scope)
        setting = replace(before, **wanted.given)
        terms.check(setting)
        changed = node.announcer.set_terms(scope, setting)
        for record in changed:
            node.announcer.renewed(record, node.switchboard.session_of(record.node_id))
        await node.journal.stored()
        return {"changed": [self._terms(record) for record in changed]}

    def _terms(self, record: Record) -> View:
        own = self._node.announcer.own_terms
        now, channel = own.of(record), record.channel
        least_msat, most_msat = amounts_msat(record, now)
        return {
            "channel_id": channel.channel_id.hex(),
            "short_channel_id": views.short_channel_id(channel.short_channel_id),
            "node_id": record.node_id.hex(),
            **asdict(now),
            "htlc_minimum_msat": least_msat,
            "htlc_maximum_msat": most_msat,
            "from": _named(own.sources(record)),
            "former_until_s": own.former_until_s(record),
        }


def _named(sources: dict[str, Source]) -> dict[str, str]:
    return {name: source.value for name, source in sources.items()}
