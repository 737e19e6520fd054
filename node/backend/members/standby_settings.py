"""The part of the leader's configuration that a standby takes over, and what in it may not work on another host."""

import ipaddress
from typing import Any
from urllib.parse import parse_qs, urlsplit

import msgspec

from node.config.addresses import join_address, split_address
from node.config.model import BackendConfig
from node.config.scope import of_host

OF_ONE_HOST = ("data_dir", "link", "admin", "cluster", "tls", "file_id")


def standby_settings(config: BackendConfig, host: str) -> dict[str, Any]:
    """The host's settings that differ from the defaults, with `host` in place of the leader's own."""
    settings = of_host(_non_default_values(msgspec.to_builtins(config), msgspec.to_builtins(BackendConfig())))
    for field in OF_ONE_HOST:
        settings.pop(field, None)
    for section, field in ((settings, "api"), (settings.get("web", {}), "listen")):
        if field in section:
            kind, bound, port = split_address(section[field])
            if kind == "unix":
                del section[field]
            elif not _is_local(bound):
                section[field] = join_address(host, port)
    result: dict[str, Any] = msgspec.json.decode(msgspec.json.encode(settings))
    return result


def standby_warnings(config: BackendConfig) -> tuple[str, ...]:
    """None if the whole cluster is on one host."""
    if _is_local(config.cluster.host):
        return ()
    urls = {"database": config.database} | config.bitcoind.urls
    found = [
        f"{field} names the leader's own host as local; give the standby an address that it can reach"
        for field, url in urls.items()
        if url and _is_local(_host_of(url))
    ]
    found += [
        f"{path}.cookie_file is on the leader's host; give the standby an RPC user and password"
        for path, each in config.bitcoind.by_field.items()
        if not each.user
    ]
    if config.channel_backup.file or config.channel_backup.command:
        found.append("channel_backup names a file or command of the leader's host; the standby needs it too")
    return tuple(found)


def _non_default_values(values: dict[str, Any], defaults: dict[str, Any]) -> dict[str, Any]:
    return {
        field: _non_default_values(value, defaults[field]) if isinstance(value, dict) else value
        for field, value in values.items()
        if value != defaults[field]
    }


def _host_of(url: str) -> str:
    try:
        parts = urlsplit(url)
    except ValueError:  # several hosts, which libpq allows
        return url
    return "" if parts.scheme == "ipc" else parts.hostname or parse_qs(parts.query).get("host", [""])[0]


def _is_local(host: str) -> bool:
    """Whether it means "this host" wherever it is read."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host in ("", "localhost") or host.startswith(("/", "%2f"))
    return address.is_loopback or address.is_unspecified
