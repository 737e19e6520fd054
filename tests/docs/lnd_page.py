"""The calls that lnd-api serves, with the request fields that it accepts without effect or refuses."""

from markup import codes, page, table

from lndapi.codec.declaration import slots
from lndapi.fields import FieldRule
from lndapi.table import CALLS
from lndapi.unserved import UNSERVED


def _refused(call):
    fields = call.fields
    whole = [
        slot.word
        for slot in slots(call.request)
        if fields.rule(slot.word)[0] is FieldRule.REFUSE
        and not any(name.startswith(f"{slot.word}.") for name in (*fields.reads, *fields.hints))
    ]
    return dict.fromkeys([*whole, *fields.refuses])


def _hints():
    for call in CALLS:
        by_reason = {}
        for name, reason in call.fields.hints.items():
            by_reason.setdefault(reason, []).append(name)
        yield from ((f"`{call.name}`", codes(names), reason) for reason, names in by_reason.items())


def _unserved():
    by_reason = {}
    for call in UNSERVED:
        _, service, name = call.uri.split("/")
        by_reason.setdefault((service, call.reason), []).append(name)
    return ((f"`{service}`", codes(names), reason) for (service, reason), names in by_reason.items())


def calls() -> str:
    rows = (
        (
            f"`{call.service}.{call.name}`",
            codes(map(" ".join, call.places)),
            codes(call.permissions),
            codes(_refused(call)),
        )
        for call in CALLS
    )
    return page(
        "Calls of lnd-api",
        "[`lnd-api`](../operate/lnd-api.md) serves these calls. A refused field is an error when it is set.",
        table(("Call", "REST", "Permissions", "Refused fields"), rows),
        "## Fields without effect",
        table(("Call", "Fields", "Why"), _hints()),
        "## Calls that are refused",
        "These answer UNIMPLEMENTED (HTTP 501) with their reason, whatever the macaroon.",
        table(("Service", "Calls", "Why, and what to use instead"), _unserved()),
    )
