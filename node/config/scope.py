"""Divides configuration keys into node-wide and per-host ones, and reads and changes the node-wide ones.

A key is a field's dotted path. It is the node's, and so stored in the database, unless `OF_HOST` names it or its section.
"""

from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from operator import attrgetter
from typing import Any

import msgspec

from node.config.loading import checked
from node.config.model import BackendConfig
from node.config.section import ConfigSection
from node.errors import Invalid
from node.inputs.yaml_fields import resolve
from node.inputs.yaml_files import parse_yaml

Values = dict[str, Any]  # by key, as JSON has them

# Per-host keys that should be equal on all backends, as clients expect. A host needs them before it can open
# the database, or to call its own API.
ALIKE_ON_HOSTS = (
    "network",
    "handshakes",
    "api_password",
    "api_read_password",
    "api_onion_password",
    "allowance.password",
)
OF_HOST = (
    *ALIKE_ON_HOSTS,
    *("data_dir", "database", "lease_s", "link", "link_group_access", "api", "api_tls", "admin"),
    *("bitcoind", "cluster", "log", "tls", "web", "file_id", "require_replication"),
    *("tor.address_file", "wallet.kind", "wallet.birthday_height", "wallet.birthday_s"),
)
# What `Backend.reconfigure` puts into force at once. Every other key waits for the next start or takeover.
LIVE = (
    *("tor.socks", "tor.onion", "tor.ipv4", "tor.ipv6", "tor.dns", "tor.isolate"),
    *("alias", "color", "announce_addresses", "reconnect", "allowance", "keep_expired_invoices_s", "stress"),
    *("fees.base_msat", "fees.ppm", "fees.cltv_delta", "channel_backup.file", "channel_backup.command"),
    *("channels.max_accepted_htlcs", "channels.max_htlc_value_in_flight_msat", "channels.htlc_minimum_msat"),
    *(
        "channels.to_self_delay",
        "channels.dust_limit_sat",
        "channels.reserve_ppm",
        "channels.zero_conf_peers",
    ),
    *("peers", "bootstrap"),
    "towers",
    "programs_need_local_socket",
    "dual_funding",
    "admission",
    "exposure",
    *("lsp.tokens", "lsp.min_fee_msat", "lsp.fee_ppm", "lsp.chain_fee_percent", "lsp.min_payment_msat"),
    *("lsp.max_payment_msat", "lsp.min_channel_sat", "lsp.max_channel_sat", "lsp.lifetime_blocks"),
    *("lsp.max_to_self_delay", "lsp.valid_s", "lsp.max_orders", "lsp.max_unpaid_channels"),
)
RUNS_PROGRAMS = ("channel_backup.command", "programs_need_local_socket")
MAX_SHOWN = 80  # characters of a value in an error


def _fields(kind: type[ConfigSection], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for field in msgspec.structs.fields(kind):
        if isinstance(field.default, ConfigSection):
            yield from _fields(type(field.default), f"{prefix}{field.name}.")
        else:
            yield prefix + field.name, field.type


def is_within(key: str, *sections: str) -> bool:
    """Whether it is one of these keys, or in one of these sections."""
    return any(key == each or key.startswith(f"{each}.") for each in sections)


_TYPES = dict(_fields(BackendConfig))
NODE_KEYS = tuple(key for key in _TYPES if not is_within(key, *OF_HOST))


def values_of(config: BackendConfig, keys: tuple[str, ...] = NODE_KEYS) -> Values:
    found: Values = _as_json({key: attrgetter(key)(config) for key in keys})
    return found


def _as_json(value: object) -> Any:
    return msgspec.json.decode(msgspec.json.encode(value))


DEFAULTS = values_of(BackendConfig())


def named_in(config: BackendConfig) -> Values:
    """The node-wide settings that differ from their defaults."""
    return {key: value for key, value in values_of(config).items() if value != DEFAULTS[key]}


def with_values(config: BackendConfig, values: Mapping[str, Any], source: str) -> BackendConfig:
    """The host's configuration with these node-wide values, and defaults for the other ones. Raises Refused.

    Keys of a later release are left out.
    """
    wanted = {key: values.get(key, default) for key, default in DEFAULTS.items()}
    if wanted == values_of(config):
        return config
    return checked(BackendConfig, nested(wanted, _as_json(config)), source)


def nested(values: Mapping[str, Any], into: dict[str, Any] | None = None) -> dict[str, Any]:
    """Turn dotted keys into nested sections, as in a file."""
    whole = {} if into is None else into
    for key, value in values.items():
        *sections, name = key.split(".")
        part = whole
        for section in sections:
            part = part.setdefault(section, {})
        part[name] = value
    return whole


def flattened(raw: Mapping[str, Any], prefix: str = "") -> Values:
    """The reverse of `nested`."""
    found: Values = {}
    for name, value in raw.items():
        found |= (
            flattened(value, f"{prefix}{name}.") if isinstance(value, dict) else {f"{prefix}{name}": value}
        )
    return found


def of_host(raw: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """The contents of a backend's file without the node's settings, and without sections that held only those."""
    kept = {}
    for name, value in raw.items():
        key = f"{prefix}{name}"
        if not any(is_within(node_key, key) for node_key in NODE_KEYS):
            kept[name] = value
        elif isinstance(value, dict) and (section := of_host(value, f"{key}.")):
            kept[name] = section
    return kept


def check_key(key: str) -> None:
    """Raise Invalid unless the key is a node-wide setting."""
    if key in DEFAULTS:
        return
    if is_within(key, *OF_HOST):
        raise Invalid(f"{key}: belongs to a host; change it in each backend's file, and restart that backend")
    if inner := [each for each in NODE_KEYS if is_within(each, key)]:
        raise Invalid(f"{key}: is a section; name one of its keys: {', '.join(inner)}")
    near = get_close_matches(key[:MAX_SHOWN], NODE_KEYS, n=1)
    remedy = f"did you mean {near[0]}?" if near else "`lnnode config get` lists them"
    raise Invalid(f"{key!r:.{MAX_SHOWN}}: is not a setting; {remedy}")


def parsed(key: str, given: object) -> Any:
    """A value for this key, which may be given as text: `80`, `true`, `50k`, `a, b`. Raises Invalid."""
    check_key(key)
    value, default = given, DEFAULTS[key]
    if isinstance(given, str) and isinstance(default, list):
        is_yaml = given.startswith("[") and given.endswith("]")  # an IPv6 address ends with its port
        value = (
            parse_yaml(given, key) if is_yaml else [each.strip() for each in given.split(",") if each.strip()]
        )
    elif isinstance(given, str) and not isinstance(default, str):
        value = parse_yaml(given, key)
    try:
        return _as_json(msgspec.convert(resolve(value, _TYPES[key], key), _TYPES[key]))
    except msgspec.ValidationError as error:
        raise Invalid(
            f"{key}: {given!r:.{MAX_SHOWN}} is invalid: {error}; it is: {description(key)}"
        ) from error


def description(key: str) -> str:
    return str(_TYPES[key].__metadata__[-1].description)
