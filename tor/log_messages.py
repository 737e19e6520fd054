"""A plain sentence for each log event, added to its lines as `message`. Event names are stable; these texts are not."""

from typing import Any

from structlog.typing import EventDict

MESSAGES = {
    "address_file": "Updating the address file failed.",
    "announced": "The backend announces the onion address.",
    "backend_not_told": "Reporting the onion address to the backend failed.",
    "certificate_renewed": "The member certificate was renewed.",
    "drained": "A target was drained.",
    "frontend_skipped": "A frontend of the cluster cannot be a target.",
    "key_not_watched": "The check for another Tor with this key failed.",
    "membership_stale": "Asking the leader for the membership failed; the last targets stay in use.",
    "not_announced": "The backend does not announce the onion address.",
    "not_anonymous": "Single hop mode reveals the location of this service.",
    "not_reloaded": "Reloading the configuration failed; the previous one stays in use.",
    "not_remembered": "Recording that this host serves the key failed.",
    "not_serving": "Tor does not serve the onion service; retrying.",
    "not_taken_away": "Removing the onion service from Tor failed.",
    "published": "The service descriptor was published.",
    "reloaded_targets_only": "Only the targets were reloaded; other changes need a restart.",
    "served_elsewhere": "Another Tor serves the same key.",
    "service_changed_in_tor": "The service was changed outside lntor and is being restored.",
    "serving": "Tor serves the onion service.",
    "target_down": "A target failed its health checks.",
    "target_up": "A target passed its health checks.",
    "targets_changed": "The list of targets changed.",
    "tor_connected": "The control connection to Tor is up.",
    "tor_lost": "The control connection to Tor was lost.",
    "undrained": "A target is no longer drained.",
}


def add_message(_logger: Any, _method: str, event: EventDict) -> EventDict:
    """A structlog processor."""
    if message := MESSAGES.get(event["event"]):
        event.setdefault("message", message)
    return event
