"""`lnnode init`: sets up a new node's first backend and its frontends. Finished steps are skipped."""

import socket
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from operator import attrgetter
from pathlib import Path
from typing import Any

import msgspec
import typer
from msgspec import Struct

from node.access.command_client import CommandClient
from node.access.settings_access import SettingsAccess
from node.backend.chain.bitcoind.chain_client import ChainUnavailable
from node.config.addresses import join_address
from node.config.bitcoind import normal_url
from node.config.loading import checked, load
from node.config.model import BackendConfig, BitcoindConfig
from node.config.scope import Values
from node.doctor import database as doctor_database
from node.errors import Refused
from node.install import bitcoin_conf, bitcoind, join, own_frontends, seed, words
from node.install.host import InstallHost, any_address, bindable, is_public, own_addresses
from node.install.ports import ADMIN, JOIN, LINK, PortAllocator
from node.install.service import ServiceInstaller, examined, not_ready, say, tell_how_to_start
from node.membership.installation import note_new_seed
from node.runtime.http.api_client import BackendUnreachable, api_of, backend_at


class InitOptions(Struct, frozen=True, kw_only=True):
    """The flags of `lnnode init`. An empty one was not given."""

    name: str
    address: str
    announce: tuple[str, ...]
    alias: str
    network: str
    database: str
    bitcoind: BitcoindConfig
    bitcoin_dir: Path | None
    seed_file: Path | None
    balancers: tuple[str, ...]
    frontends: int | None
    listen: str
    port: int
    start: bool
    wait_s: float
    builtin_wallet: bool = False


class RestoreSource(Struct, frozen=True):
    """The seed and static channel backup from which `lnnode recover` sets up the node."""

    seed: bytes
    birthday_height: int | None
    backup: bytes  # the static channel backup; may be empty
    follow: Callable[[Path], None]  # called with its configuration while the node runs


def init(host: InstallHost, options: InitOptions, restore: RestoreSource | None = None) -> None:
    service = ServiceInstaller.backend(host, standby=False)
    given = restore.seed if restore else seed.read(options.seed_file) if options.seed_file else None
    rescan_from = None
    if service.config.exists():
        config = load(BackendConfig, service.config, {})
        is_restoring = restore is not None or not (config.directory / seed.FILE).exists()
        _check_unchanged(
            config, options, service.config, [] if is_restoring else _other_settings(service, options)
        )
        say(f"keeping {service.config}")
        if not config.cluster.is_managed:
            raise Refused(
                f"{service.config} was written by hand, without a `cluster` section; that keeps working, and "
                "`lnnode doctor` checks it (docs/operate/manual-setup.md)"
            )
        service.prepare()
        if not (restore or (config.directory / seed.FILE).exists()):
            rescan_from = seed.earlier_birthday(config)
        seed.keep(service, config, given)
        if is_restoring:
            _store_settings(service, options, restore)
        if rescan_from is not None:
            say(
                "the configured birthday may be another seed's; if this command does not get to start the rescan, "
                f"run `lnnode rescan --from {rescan_from}`"
            )
    else:
        config = _configure(service, options, given, restore.birthday_height if restore else None)
        _store_settings(service, options, restore)
    if restore and restore.backup:
        with host.acting_as(service.user):
            seed.place_backup(config, restore.backup)
    # On PostgreSQL the first backend to start leads, so after a failover this one has to stand by.
    service = ServiceInstaller.backend(host, standby=bool(config.database))
    service.install()
    bitcoind.check_credentials(config.bitcoind)
    for each in config.bitcoind.fallbacks:
        with suppress(ChainUnavailable):  # `doctor` warns of one that is down
            bitcoind.check_credentials(BitcoindConfig(each.url, each.user, each.password, each.cookie_file))
    examined(service, is_final=not options.start)
    if options.start:
        _start(service, config, options, restore, rescan_from)
    else:
        say("nothing was started; repeat this command without --no-start")


def _configure(
    service: ServiceInstaller, options: InitOptions, given: bytes | None, birthday_height: int | None
) -> BackendConfig:
    """Nothing is created until the flags, bitcoind and the database have been checked."""
    address = options.address or _address()
    places = (
        [{"datadir": str(options.bitcoin_dir.absolute())}]
        if options.bitcoin_dir
        else [*bitcoin_conf.running(), *bitcoin_conf.USUAL_PLACES]
    )
    chain = bitcoind.choose(options.bitcoind, bitcoin_conf.endpoints(places), options.network)
    say(f"bitcoind answers at {chain.config.url}, on {chain.network}")
    rpc = msgspec.structs.replace(chain.config, wallet=_bitcoind_wallet(chain.config, options))
    others = [
        bitcoind.fallback(each, bitcoin_conf.endpoints(places), chain.network)
        for each in options.bitcoind.fallbacks
    ]
    for each in others:
        say(f"a fallback answers at {each.url}")
    settings = _settings(service, options, address) | {
        "network": chain.network,
        "bitcoind": _section(rpc, *others),
    }
    config = checked(BackendConfig, settings | _node_values(options), "lnnode init")
    wanted = seed.plan(config, given)
    if birthday_height is not None and birthday_height > chain.height:
        raise Refused(
            f"--birthday: {birthday_height} is above bitcoind's best block, {chain.height}; give a block height, "
            "or wait until bitcoind has the headers"
        )
    if seed.has_run(config) and not (options.bitcoind.wallet or options.builtin_wallet):
        raise Refused(
            f"{config.directory} holds the data of a node; name its wallet in bitcoind with --wallet, or give "
            "--builtin-wallet"
        )
    service.prepare()
    if rpc.wallet:
        bitcoind.create_wallet(rpc)
    is_new_node = wanted is None
    if wanted is None and chain.is_syncing:
        wanted, birthday_height = seed.create(0), None
        settings["wallet"] = {"birthday_s": int(datetime.now(UTC).timestamp())}
    elif wanted is None:
        wanted, birthday_height = seed.create(0 if rpc.wallet else chain.height), chain.height
    if birthday_height is not None:  # with bitcoind's wallet too: a later move scans from it
        settings["wallet"] = {"birthday_height": birthday_height}
    seed.write(service, config.directory, wanted)
    if is_new_node:
        with service.host.acting_as(service.user):
            note_new_seed(config.directory, wanted)
    usable = [bitcoind.usable_by(each, service.host, service.user) for each in (rpc, *others)]
    service.configure(settings | {"bitcoind": _section(*usable)})
    return load(BackendConfig, service.config, {})


def _bitcoind_wallet(config: BitcoindConfig, options: InitOptions) -> str:
    """The name of bitcoind's wallet; empty for the built-in one. With a seed file, a restored wallet is used
    if present.
    """
    is_restored = options.seed_file and not options.builtin_wallet and not config.wallet
    if is_restored and bitcoind.has_wallet(config, bitcoind.WALLET):
        say(
            f"bitcoind has a wallet {bitcoind.WALLET!r}; to use the seed's own instead, give --builtin-wallet"
        )
        return bitcoind.WALLET
    return config.wallet


def _settings(service: ServiceInstaller, options: InitOptions, address: str) -> dict[str, Any]:
    bound, free = bindable(address), PortAllocator(service.host, options.port)
    if options.frontends or (options.frontends is None and not options.balancers):
        free.shared(options.listen or any_address(address))

    def listener(host: str, usual: int) -> str:
        return join_address(host, free.take(host, usual))

    return {
        "data_dir": str(service.directory),
        **({"database": options.database} if options.database else {}),
        "link": listener(bound, LINK),
        "cluster": {
            "directory": str(service.directory / join.CLUSTER),
            "listen": listener(bound, JOIN),
            "host": address,
            "name": options.name or join.host_name(),
        },
        # It has no authentication.
        "admin": listener("127.0.0.1" if is_public(address) else bound, ADMIN),
    }


def _node_values(options: InitOptions) -> Values:
    """The flags that are settings of the node. They go into its database, and into no file."""
    given = {"alias": options.alias, "announce_addresses": list(options.announce)}
    return {key: value for key, value in given.items() if value}


def _store_settings(service: ServiceInstaller, options: InitOptions, restore: RestoreSource | None) -> None:
    if not (values := _node_values(options)):
        return
    access = SettingsAccess(
        CommandClient.at("", config=service.config), "lnnode recover" if restore else "lnnode init"
    )
    if any(access.stored["values"][key] != value for key, value in values.items()):
        access.change(values)
        say(
            f"stored {' and '.join(values)} in the database; `lnnode config` shows and changes the node's settings"
        )


def _other_settings(service: ServiceInstaller, options: InitOptions) -> list[str]:
    """The keys for which a flag names a value that the node never had."""
    if not (values := _node_values(options)):
        return []
    stored = SettingsAccess(CommandClient.at("", config=service.config)).stored
    versions = [stored["values"], *(entry["values"] for entry in stored["history"])]
    others = [key for key, value in values.items() if all(version.get(key) != value for version in versions)]
    for key in values.keys() - others:
        if stored["values"][key] != values[key]:
            say(f"keeping the stored {key}, which was changed since")
    return others


def _section(config: BitcoindConfig, *fallbacks: BitcoindConfig) -> dict[str, Any]:
    fields = ("url", "user", "password", "cookie_file", "wallet", "zmq")
    section = {field: getattr(config, field) for field in fields if getattr(config, field)}
    return section | {"fallbacks": [_section(each) for each in fallbacks]} if fallbacks else section


def _address() -> str:
    found = own_addresses()
    if len(found) <= 1:
        return found[0] if found else "127.0.0.1"
    if not sys.stdin.isatty():
        raise Refused(
            f"this host has the addresses {', '.join(found)}; say with --address which one other members use"
        )
    answer: str = typer.prompt(
        f"Address at which other members reach this host ({', '.join(found)})", found[0]
    )
    return answer


def _check_unchanged(config: BackendConfig, options: InitOptions, path: Path, of_node: list[str]) -> None:
    """`of_node`: the stored settings that differ. Values are not shown: some are passwords."""
    wanted = {
        "cluster.name": options.name,
        "cluster.host": options.address,
        "network": options.network,
        "database": options.database,
        **{f"bitcoind.{field}": value for field, value in _section(options.bitcoind).items()},
    }
    if options.builtin_wallet and config.bitcoind.wallet:
        raise Refused(
            f"{path} names a wallet of bitcoind; `lnnode migrate-wallet` moves a node to the built-in one"
        )
    if config.bitcoind.user:  # the cookie only served to set it up
        wanted.pop("bitcoind.cookie_file", None)
    others = [field for field, value in wanted.items() if value and value != attrgetter(field)(config)]
    if not {normal_url(each.url) for each in options.bitcoind.fallbacks} <= {
        normal_url(each.url) for each in config.bitcoind.fallbacks
    }:
        others.append("bitcoind.fallbacks")
    if of_node and not others:
        raise Refused(
            f"the node exists with another {', '.join(of_node)}; change it with `lnnode config set`, or leave the "
            "flag out"
        )
    if others:
        others = [*of_node, *others]
        move = "; `lnnode db migrate` moves a node to another database" if "database" in others else ""
        raise Refused(
            f"{path} exists with another {', '.join(others)}; edit it there, or leave the flag out{move}"
        )


def _start(
    service: ServiceInstaller,
    config: BackendConfig,
    options: InitOptions,
    restore: RestoreSource | None,
    rescan_from: int | None,
) -> None:
    api = backend_at(api_of(config))
    is_restored = restore is not None or options.seed_file is not None
    with ExitStack() as stack:
        stack.enter_context(service.running(config.admin))
        service.wait(lambda: _unready_reason(config), options.wait_s)
        if leader := _other_leader(config):
            examined(service)
            say(f"this backend stands by; run `lnnode token` on {leader}, which leads")
            return
        if options.balancers:
            api.balancers(add=list(options.balancers))
        members = api.members()
        asked = join.JoinOptions(address=config.cluster.host, listen=options.listen, port=options.port)
        frontends, stale = own_frontends.set_up(
            service.host, api, asked, options.frontends, is_restored=is_restored
        )
        for frontend in frontends:
            if frontend not in stale:
                join.serve(frontend, stack, options.wait_s)
        announced = api.getinfo()["addresses"]
        values = api.getconfig()["values"]
        if rescan_from is not None:
            api.rescan(from_height=rescan_from)
            say(f"rescanning from block {rescan_from}; `lnnode wallet` shows the progress")
        if restore:
            restore.follow(service.config)
        examined(service)
        is_builtin = api.walletstatus()["kind"] == "builtin"
        line = f"lnnode join {api.token(role='frontend')['token']}"
    say(f"\nnode {members['node_id']} on {config.network}")
    if not restore and not words.is_terminal():
        say("Run `lnnode words` at a terminal, and write the recovery words down.")
    besides = "" if is_builtin else " and bitcoind's wallet"
    say(
        f"Back up the static channel backup{besides} before you send funds (docs/operate/backup-recovery.md)."
    )
    if not announced:
        say(
            "It announces no address; for inbound peers, run `lnnode config set announce_addresses HOST:PORT`."
        )
    if values.get("exposure.enforce"):
        say("Large payments need on-chain funds, or a trusted peer (docs/operate/exposure.md).")
    if min_channel_sat := values.get("admission.min_channel_sat"):  # an earlier release has none
        say(f"Peers may open channels from {min_channel_sat:,} sat; see `lnnode config get admission`.")
    tell_how_to_start([service, *frontends])
    say(f"\nTo add a frontend, run this on its host within an hour:\n  {line}")
    for frontend in stale:
        say(
            f"\n{frontend.name} still runs as a member of the lost cluster; stop it, and restart it with: {frontend.start_command}"
        )


def _unready_reason(config: BackendConfig) -> str:
    try:
        backend_at(api_of(config)).members()
    except BackendUnreachable:
        return "" if _other_leader(config) else not_ready(config.admin) or "its API does not answer"
    return ""


def _other_leader(config: BackendConfig) -> str:
    leader = doctor_database.contents(config).leader.rpartition(":")[0] if config.database else ""
    return "" if leader == socket.gethostname() else leader
