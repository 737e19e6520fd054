"""Loads a configuration from its file and the environment, and validates it.

Any field can be overridden from the environment: `LNNODE_` and its path in capitals, joined by double underscores
(`LNNODE_BITCOIND__WALLET=hot`).
"""

import ipaddress
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any, TypeVar, cast

from node.config.addresses import is_loopback, split_address
from node.config.bitcoind import BitcoindConfig as BitcoindConfig  # noqa: PLC0414 - released here
from node.config.bitcoind import check_bitcoind, fold_list
from node.config.cluster import check_cluster
from node.config.environment import override
from node.config.model import BackendConfig, FrontendConfig, StandaloneConfig, managed_tls
from node.config.moved_listeners import with_moves
from node.config.peers import check_bootstrap, parse_peers
from node.config.section import ConfigSection
from node.config.tor import check_announced, check_socks, check_tor
from node.config.tower import TowerConfig
from node.config.web import check_web
from node.errors import Invalid, Refused
from node.inputs.addresses import check_address, expand_home
from node.inputs.settings import typed
from node.inputs.yaml_files import read_yaml
from node.rpc.failover import addresses_in

ENVIRONMENT_PREFIX = "LNNODE_"
EXAMPLE = "alias: mynode"
ALIAS_BYTES = 32  # BOLT 7
KINDS: dict[str, type[ConfigSection]] = {
    "backend": BackendConfig,
    "frontend": FrontendConfig,
    "standalone": StandaloneConfig,
    "tower": TowerConfig,
}
C = TypeVar("C", bound=ConfigSection)
# Obsolete fields of earlier releases. They are ignored, so that a node still starts after an upgrade.
RETIRED = ("accept_mainnet_without_onchain_claims",)


def load(kind: type[C], path: Path | None, environment: Mapping[str, str] = os.environ) -> C:
    """The configuration in `path` (None: defaults), environment applied.

    Raises Refused with one line that names the file, the field and the remedy.
    """
    raw = {} if path is None else read_yaml(path, EXAMPLE)
    source = "the defaults" if path is None else str(path)
    overrides = {k: v for k, v in environment.items() if k.startswith(ENVIRONMENT_PREFIX)}
    for name, text in sorted(overrides.items()):
        keys = [key.lower() for key in name.removeprefix(ENVIRONMENT_PREFIX).split("__")]
        if keys[0] in kind.__struct_fields__:  # one environment may serve several processes
            fold_list(raw)
            override(raw, kind, keys, text, name)
            source += f" with {name}"
    config = checked(kind, raw, source)
    return cast(C, with_moves(config)) if isinstance(config, FrontendConfig) else config


def checked(kind: type[C], raw: dict[str, Any], source: str) -> C:
    """The configuration that these settings make. Raises Refused with one line that begins with `source`."""
    fold_list(raw)
    for part in (raw, raw.get("backend")):  # standalone has a backend's configuration within
        if isinstance(part, dict):
            for name in RETIRED:
                part.pop(name, None)
            _keep_default_wallet(part)
    program = next((name for name, known in KINDS.items() if known is kind), None)
    defaults = f"`lnnode check-config {program} --defaults`" if program else "its command with --defaults"
    try:
        config = typed(raw, kind, defaults)
    except Invalid as error:
        if kind is not StandaloneConfig and _kind_of(raw) == "standalone":
            raise Refused(
                f"{source}: is a standalone node's configuration; run it with `lnnode standalone`"
            ) from error
        raise Refused(f"{source}: {error}") from error
    _check_database(config, source)
    _check_addresses(config, f"{source}: ")
    inner = config.backend if isinstance(config, StandaloneConfig) else config
    if isinstance(config, StandaloneConfig) and split_address(config.backend.link_address)[0] != "unix":
        raise Refused(
            f"{source}: backend.link: {config.backend.link} is TCP, and a standalone node needs unix:PATH"
        )
    _check_alias(inner, source)
    _check_link(inner, source)
    _check_front(config, source)
    _check_tower(config, source)
    _check_api(inner, source)
    _check_bitcoind(inner, source)
    _check_peers(inner, source)
    _check_tor(inner, source, config.listen if isinstance(config, StandaloneConfig) else "")
    return config


def _keep_default_wallet(raw: dict[str, Any]) -> None:
    """Releases had no `wallet` section, and an empty `bitcoind.wallet` named bitcoind's default wallet."""
    if isinstance(bitcoind := raw.get("bitcoind"), dict) and bitcoind.get("wallet") == "":
        raw.setdefault("wallet", {"kind": "bitcoind"})


def load_backend(path: Path | None, environment: Mapping[str, str] = os.environ) -> BackendConfig:
    """The backend's configuration, from its own file or a standalone node's. Raises Refused."""
    if path is not None and kind_of_file(path) == "standalone":
        return load(StandaloneConfig, path, environment).backend
    return load(BackendConfig, path, environment)


def kind_of_file(path: Path) -> str:
    """Which of KINDS a file is for, going by its fields. Raises Refused."""
    return _kind_of(read_yaml(path, EXAMPLE))


def kind_of_environment(environment: Mapping[str, str] = os.environ) -> str:
    """Which of KINDS the environment configures, as in a container. Empty if it has only what clients set too."""
    names = (
        name.removeprefix(ENVIRONMENT_PREFIX).lower()
        for name in environment
        if name.startswith(ENVIRONMENT_PREFIX)
    )
    raw = {name.partition("__")[0]: {} if "__" in name else "" for name in names}
    return _kind_of(raw) if raw.keys() & {"bitcoind", "backend"} else ""


def _kind_of(raw: dict[str, Any]) -> str:
    if isinstance(raw.get("backend"), dict):
        return "standalone"
    if set(raw) & {"tower_dir", "max_states", "public"} or {"listen", "bitcoind"} <= set(raw):
        return "tower"
    backends, frontends = set(BackendConfig.__struct_fields__), set(FrontendConfig.__struct_fields__)
    return "frontend" if set(raw) & (frontends - backends) else "backend"


def _check_addresses(config: ConfigSection, source: str) -> None:
    """`source` is the prefix of field names in errors."""
    for name in ("link", "api", "listen", "rpc_listen", "backends", "own_listen", "proxy_listen", "admin"):
        for address in _addresses(config, name):
            check_address(address, f"{source}{name.removesuffix('s')}")
    if isinstance(config, StandaloneConfig):
        _check_addresses(config.backend, f"{source}backend.")
    if isinstance(config, BackendConfig):
        expand_home(config.data_dir, f"{source}data_dir")
        for address in (config.link_address, config.api_address):
            check_address(address, f"{source}data_dir")


def _check_alias(config: ConfigSection, source: str) -> None:
    if (
        isinstance(config, BackendConfig)
        and (size := len(config.alias.encode(errors="replace"))) > ALIAS_BYTES
    ):
        raise Refused(
            f"{source}: alias: has {size} bytes in UTF-8, and the limit is {ALIAS_BYTES}; shorten it"
        )


def _addresses(config: ConfigSection, name: str) -> tuple[str, ...]:
    """The non-empty addresses of a field that holds one address or several."""
    value = getattr(config, name, "")
    if value and name == "api" and not isinstance(config, BackendConfig):  # a client of several backends
        return tuple(each.strip() for each in addresses_in(value))
    return (value,) if value and isinstance(value, str) else tuple(value)


def _check_database(config: ConfigSection, source: str) -> None:
    """The URL is not shown: it may hold a password."""
    if isinstance(config, StandaloneConfig) and config.backend.database:
        raise Refused(
            f"{source}: backend.database: a standalone node supports only SQLite; use `lnnode backend`"
        )
    if isinstance(config, FrontendConfig) and not config.backends:
        raise Refused(f"{source}: backend: is empty; set unix:PATH or HOST:PORT")
    database = getattr(config, "database", "")
    if database and not database.startswith(("postgresql://", "postgres://")):
        raise Refused(f"{source}: database: is not a PostgreSQL URL; use postgresql://USER@HOST/NAME")


def _check_bitcoind(config: ConfigSection, source: str) -> None:
    """Check the `web` and `bitcoind` sections of a backend."""
    if not isinstance(config, BackendConfig):
        return
    check_web(config.web, config.network, source)
    check_bitcoind(config.bitcoind, source)


def _check_peers(config: ConfigSection, source: str) -> None:
    if isinstance(config, BackendConfig):
        parse_peers(config.peers, f"{source}: peers")
        check_bootstrap(config.bootstrap, source)


def _check_tor(config: ConfigSection, source: str, listen: str) -> None:
    """`listen`: the peer address of a standalone node's frontend."""
    if isinstance(config, BackendConfig):
        check_announced(config.announce_addresses, source)
        check_socks(config.towers.socks, f"{source}: towers.socks")
        elsewhere = config.bitcoind.urls | {"database": config.database}
        elsewhere |= {"towers.socks": f"socks://{config.towers.socks}"} if config.towers.socks else {}
        check_tor(config.tor, source, config.announce_addresses, elsewhere, listen)


def _check_link(config: ConfigSection, source: str) -> None:
    """Require TLS on a TCP link: it carries peers' transport keys, and must admit only members."""
    if not isinstance(config, BackendConfig | FrontendConfig):
        return
    if isinstance(config, BackendConfig) and config.link_group_access and not config.link.startswith("unix:"):
        raise Refused(
            f"{source}: link_group_access: needs a socket outside data_dir; set link: unix:/run/lnnode/link.sock"
        )
    tls = config.tls
    check_cluster(config.cluster, source, is_backend=isinstance(config, BackendConfig))
    if config.cluster.is_managed and tls != managed_tls(config.cluster):
        raise Refused(f"{source}: tls: cannot be combined with cluster.directory; remove one of them")
    if any((tls.certificate, tls.key, tls.authority)):
        for part in ("certificate", "key", "authority"):
            if not getattr(tls, part):
                raise Refused(f"{source}: tls.{part}: is missing; `lnnode certs` makes all three files")
        return
    name = "link" if isinstance(config, BackendConfig) else "backend"
    for address in _addresses(config, "link" if name == "link" else "backends"):
        if split_address(address)[0] != "tcp" or (tls.clear_on_loopback and is_loopback(address)):
            continue
        remedy = "set tls.certificate, tls.key and tls.authority (`lnnode certs` makes them)"
        if is_loopback(address):
            remedy += ", use unix:PATH, or set tls.clear_on_loopback"
        raise Refused(f"{source}: {name}: TLS is missing for {address}; {remedy}")


def _check_front(config: ConfigSection, source: str) -> None:
    """Check a frontend's proxy, exemption and node key settings."""
    if not isinstance(config, FrontendConfig):
        return
    check_socks(config.socks, f"{source}: socks")
    for field in ("proxy_from", "limits_exempt"):
        for network in getattr(config, field):
            try:
                ipaddress.ip_network(network, strict=False)
            except ValueError as error:
                raise Refused(f"{source}: {field}: {error}; use an address or NETWORK/BITS") from error
    if (config.proxy_listen or config.proxy_on_listen) and not (
        config.proxy_from or config.cluster.is_managed
    ):
        raise Refused(f"{source}: proxy_from: is missing; list the addresses of the load balancers")
    if (
        config.handshakes == "frontend"
        and config.node_key.provider in ("seed", "file")
        and not config.node_key.path
    ):
        raise Refused(f"{source}: node_key.path: is missing; name the file")


def _check_tower(config: ConfigSection, source: str) -> None:
    if not isinstance(config, TowerConfig):
        return
    expand_home(config.tower_dir, f"{source}: tower_dir")
    check_cluster(config.cluster, source, is_backend=False)
    if config.public.listen:
        check_address(config.public.listen, f"{source}: public.listen")
    for field, address in (("listen", config.listen), ("public.listen", config.public.listen or "any:1")):
        if not address or split_address(address)[0] != "tcp":
            raise Refused(f"{source}: {field}: {address!r} is not a TCP address; use HOST:PORT")
    own = config.bitcoind
    check_bitcoind(BitcoindConfig(own.url, own.user, own.password, own.cookie_file), source)


def _check_api(config: ConfigSection, source: str) -> None:
    """Check the API's passwords and TLS. The API can spend, and unlike a Unix socket, a TCP port is open to all."""
    if not isinstance(config, BackendConfig):
        return
    if split_address(config.api_address)[0] == "tcp" and not config.api_password:
        raise Refused(
            f"{source}: api: {config.api} is TCP and has no password; set api_password, or use unix:PATH"
        )
    taken = {config.api_password: "api_password"}
    others = {
        "api_read_password": config.api_read_password,
        "api_onion_password": config.api_onion_password,
        "allowance.password": config.allowance.password,
    }
    for field, password in others.items():
        if not password:
            continue
        if not config.api_password:
            raise Refused(f"{source}: {field}: has no effect without api_password; set both")
        if password in taken:
            raise Refused(f"{source}: {field}: is the same as {taken[password]}; choose another password")
        taken[password] = field
    if config.api_tls and not config.tls.configured:
        raise Refused(f"{source}: api_tls: needs tls.certificate and tls.key; `lnnode certs` makes them")
