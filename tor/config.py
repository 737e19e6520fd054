"""lntor's YAML configuration, with a default and a description for every field.

Options that are tor's own keep the name that tor's manual has for them, in lower case and with underscores.
"""

import ipaddress
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any

from msgspec import Meta, Struct

from node.errors import Invalid
from node.inputs.addresses import check_address, parse_address, shown
from node.inputs.files import read_text
from node.inputs.settings import typed
from node.inputs.yaml_files import read_yaml
from tor.errors import PermanentError

MAX_APIS = 8  # a backend and its standbys, each of which may time out
MAX_PORT_LINES = 256  # a weight repeats its line, and tor's list must stay small
# tor parses a target as one word of a line, so a path must have no separators.
PLAIN_PATH = re.compile(r"/[\w./@:+,-]+")
CLIENT_KEY = "^[A-Za-z2-7]{52}$"


class LntorSection(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A part of the configuration file."""


def about(text: str, **limits: Any) -> Meta:
    """What a field is for, in one sentence."""
    return Meta(description=text, **limits)


class ControlPortConfig(LntorSection, frozen=True):
    address: Annotated[str, about("Tor's control socket or port: unix:PATH or HOST:PORT.")] = (
        "unix:/run/tor/control"
    )
    password: Annotated[str, about("Control password. Prefer `password_file`.")] = ""
    password_file: Annotated[str, about("File whose first line is the control password.")] = ""
    cookie_file: Annotated[
        str, about("Path of the control cookie, if it differs from the path that Tor reports.")
    ] = ""
    timeout_s: Annotated[float, about("Timeout of a control command.", gt=0, le=60)] = 5.0
    retry_s: Annotated[float, about("Delay between attempts to reach Tor.", gt=0, le=60)] = 0.5
    watch_s: Annotated[float, about("Interval between checks of Tor's configuration.", gt=0, le=60)] = 2.0


class OnionServiceConfig(LntorSection, frozen=True):
    mode: Annotated[
        str,
        about(
            "`directory`: a HiddenServiceDir, whose targets can change live. `ephemeral`: ADD_ONION, "
            "which needs no access to Tor's files.",
            pattern="^(directory|ephemeral)$",
        ),
    ] = "directory"
    directory: Annotated[str, about("Directory mode: the HiddenServiceDir, which holds the key.")] = (
        "/var/lib/tor/lnsim"
    )
    key_file: Annotated[str, about("Ephemeral mode: the service key, in the format of Tor's key file.")] = ""
    port: Annotated[int, about("Port of the onion address.", ge=1, le=65535)] = 9735
    announce: Annotated[
        bool, about("Publish the address through `address_file` and the backend. False withdraws it.")
    ] = True
    address_file: Annotated[
        str, about("File that holds ADDRESS.onion:PORT while it is announced. If empty, none.")
    ] = ""
    keep: Annotated[bool, about("Directory mode: leave the service running in Tor when lntor exits.")] = True
    replace_s: Annotated[
        float,
        about(
            "Ephemeral mode: minimum time between target changes, since each republishes the service.", ge=1
        ),
    ] = 30.0
    watch_key_s: Annotated[
        float, about("Interval between checks that no other Tor serves this key. 0 turns them off.", ge=0)
    ] = 600.0
    num_introduction_points: Annotated[
        Annotated[int, Meta(ge=3, le=20)] | None,
        about("Directory mode: number of introduction points. Tor's default is 3."),
    ] = None
    max_streams: Annotated[
        int, about("Maximum connections per circuit. 0 means no limit.", ge=0, le=65535)
    ] = 0
    max_streams_close_circuit: Annotated[bool, about("Close a circuit that exceeds `max_streams`.")] = False
    pow_defenses_enabled: Annotated[
        bool, about("Require proof of work under load. Needs Tor 0.4.8, or 0.4.9.2 in ephemeral mode.")
    ] = False
    pow_queue_rate: Annotated[
        Annotated[int, Meta(ge=0)] | None, about("Rendezvous requests served per second.")
    ] = None
    pow_queue_burst: Annotated[
        Annotated[int, Meta(ge=0)] | None, about("Burst size of rendezvous requests.")
    ] = None
    enable_intro_dos_defense: Annotated[
        bool, about("Directory mode: rate-limit at the introduction points.")
    ] = False
    enable_intro_dos_rate_per_sec: Annotated[
        Annotated[int, Meta(ge=0)] | None, about("Introductions per second.")
    ] = None
    enable_intro_dos_burst_per_sec: Annotated[
        Annotated[int, Meta(ge=0)] | None, about("Burst size of introductions.")
    ] = None
    export_circuit_id: Annotated[
        bool, about("Directory mode: start each connection with a PROXY header that identifies its circuit.")
    ] = False
    single_hop_mode: Annotated[
        bool,
        about(
            "NOT ANONYMOUS: reveal the service's location in exchange for lower latency. Tor must be "
            "started in this mode."
        ),
    ] = False
    authorized_clients: Annotated[
        dict[Annotated[str, Meta(pattern="^[a-z0-9_-]{1,16}$")], Annotated[str, Meta(pattern=CLIENT_KEY)]],
        about("Client authorization: a map from client name to base32 x25519 public key."),
    ] = {}
    onion_balance_master: Annotated[
        str,
        about(
            "Directory mode: onion address of the Onionbalance frontend.", pattern=r"^([a-z2-7]{56}\.onion)?$"
        ),
    ] = ""
    vanguards_lite_enabled: Annotated[
        bool | None, about("Protect against guard discovery, for the whole Tor daemon. If null, Tor decides.")
    ] = None


class TargetConfig(LntorSection, frozen=True):
    address: Annotated[str, about("A frontend: IP:PORT, [V6]:PORT or unix:PATH. Host names are not allowed.")]
    weight: Annotated[int, about("Relative share of new connections.", ge=1, le=16)] = 1
    health: Annotated[
        str, about("HTTP URL that returns 200 while the frontend is ready. If empty, a TCP check is used.")
    ] = ""


class HealthCheckConfig(LntorSection, frozen=True):
    interval_s: Annotated[float, about("Interval between health checks.", gt=0, le=60)] = 0.5
    timeout_s: Annotated[float, about("Timeout of a health check.", gt=0, le=60)] = 1.0
    fall: Annotated[int, about("Failed checks after which a target is removed.", ge=1, le=100)] = 2
    rise: Annotated[int, about("Passed checks after which it is restored.", ge=1, le=100)] = 2


class AdminConfig(LntorSection, frozen=True):
    socket: Annotated[str, about("Unix socket for status, metrics and draining (mode 0600).")] = (
        "/run/lntor/admin.sock"
    )
    metrics: Annotated[str, about("HOST:PORT of Prometheus metrics. If empty, off.")] = ""


class BackendApiConfig(LntorSection, frozen=True):
    api: Annotated[
        str | tuple[str, ...],
        about(
            "Backend API to report the address to: HOST:PORT or unix:PATH, or a list that includes standbys."
        ),
    ] = ()
    authority: Annotated[
        str, about("CA certificate (authority.pem) of the backend's API. If empty, TLS is not used.")
    ] = ""
    password_file: Annotated[str, about("File whose first line is the backend's `api_onion_password`.")] = ""

    @property
    def apis(self) -> tuple[str, ...]:
        return ((self.api,) if self.api else ()) if isinstance(self.api, str) else self.api


class MembershipConfig(LntorSection, frozen=True):
    directory: Annotated[
        str,
        about(
            "Certificate and member list from `lntor init`. If set, the targets are the cluster's frontends, and "
            "the address is reported to its leader."
        ),
    ] = ""


class LntorLogConfig(LntorSection, frozen=True):
    level: Annotated[
        str,
        about("Minimum log level: debug, info, warning or error.", pattern="^(debug|info|warning|error)$"),
    ] = "info"
    format: Annotated[
        str, about("Log format: json (one object per line) or text.", pattern="^(json|text)$")
    ] = "json"


class Config(LntorSection, frozen=True):
    """`lntor`: one onion service in front of several frontends."""

    control: ControlPortConfig = ControlPortConfig()
    service: OnionServiceConfig = OnionServiceConfig()
    targets: Annotated[tuple[TargetConfig, ...], about("The frontends.", min_length=1)] = (
        TargetConfig(address="127.0.0.1:9735"),
    )
    check: HealthCheckConfig = HealthCheckConfig()
    backend: BackendApiConfig = BackendApiConfig()
    admin: AdminConfig = AdminConfig()
    log: LntorLogConfig = LntorLogConfig()
    cluster: MembershipConfig = MembershipConfig()

    @property
    def tells_backend(self) -> bool:
        return bool(self.backend.apis or self.cluster.directory)


def load(path: Path) -> Config:
    """The configuration in `path`. Raises PermanentError with one line that names the file, the field and the remedy."""
    with _as_refusal():
        raw = read_yaml(path, "service: {port: 9735}")
    with _as_refusal(f"{path}: "):
        config = typed(raw, Config, "`lntor config`")
    for field in ("targets", "backend"):
        if config.cluster.directory and getattr(config, field) != getattr(Config(), field):
            raise PermanentError(
                f"{path}: {field}: comes from the cluster, since cluster.directory is set; remove one"
            )
    try:
        check(config)
    except PermanentError as error:
        raise PermanentError(f"{path}: {error}") from error
    return config


def check(config: Config) -> None:
    """Validate what the types cannot express. Raises PermanentError."""
    _check_control(config.control)
    _check_service(config.service)
    _check_backend(config.backend)
    if config.cluster.directory:
        _check_path(config.cluster.directory, "cluster.directory")
    seen: set[str] = set()
    for number, target in enumerate(config.targets):
        field = f"targets[{number}]"
        check_target(target.address, f"{field}.address")
        if target.address in seen:
            raise PermanentError(
                f"{field}.address: {target.address} is listed twice; list it once with a weight of 2"
            )
        seen.add(target.address)
        if target.health:
            split_url(target.health, f"{field}.health")
    if sum(target.weight for target in config.targets) > MAX_PORT_LINES:
        raise PermanentError(f"targets: weights add up to more than {MAX_PORT_LINES}; give smaller ones")
    with _as_refusal():
        check_address(f"unix:{config.admin.socket}", "admin.socket")
    if config.admin.metrics:
        split_address(config.admin.metrics, "admin.metrics")


def _check_control(control: ControlPortConfig) -> None:
    if control.address.startswith("unix:"):
        _check_socket(control.address, "control.address")
    else:
        split_address(control.address, "control.address")
    if control.password and control.password_file:
        raise PermanentError("control: password and password_file are both set; keep one")


def _check_service(service: OnionServiceConfig) -> None:
    _check_path(service.directory, "service.directory")
    if service.mode == "directory":
        if service.key_file:
            raise PermanentError(
                "service.key_file: is for ephemeral mode; here the key is in service.directory"
            )
        return
    if not service.key_file:
        raise PermanentError(
            "service.key_file: ephemeral mode needs a file to keep its key in, or each start would create a new address"
        )
    only_directory = {
        "num_introduction_points": service.num_introduction_points is not None,
        "export_circuit_id": service.export_circuit_id,
        "enable_intro_dos_defense": service.enable_intro_dos_defense,
        "onion_balance_master": bool(service.onion_balance_master),
    }
    for name, is_set in only_directory.items():
        if is_set:
            raise PermanentError(
                f"service.{name}: tor has it for directory mode only; set service.mode: directory"
            )


def _check_backend(backend: BackendApiConfig) -> None:
    """Check the backend settings. The password can announce any address, so it must not cross a network in clear."""
    if len(backend.apis) > MAX_APIS:
        raise PermanentError(f"backend.api: more than {MAX_APIS}; name those of one node")
    if not backend.apis and (backend.authority or backend.password_file):
        raise PermanentError("backend.api: is missing; set it to HOST:PORT of the backend's API")
    for address in backend.apis:
        if address.startswith("unix:"):
            _check_socket(address, "backend.api")
            continue
        host, _ = split_address(address, "backend.api")
        if not backend.password_file:
            raise PermanentError(
                "backend.password_file: is missing; name a file that holds the backend's api_onion_password"
            )
        if not backend.authority and not is_loopback(host):
            raise PermanentError(
                f"backend.authority: is missing: the password would go to {address} in clear; set api_tls at the "
                "backend, and name a copy of its authority.pem here"
            )


def is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def check_target(address: str, field: str) -> None:
    if address.startswith("unix:"):
        _check_socket(address, field)
        return
    host, _ = split_address(address, field)
    if not (re.fullmatch(r"\d{1,3}(\.\d{1,3}){3}", host) or ":" in host):
        raise PermanentError(
            f'{field}: "{host}" is not an IP address; Tor would resolve a host name in the clear'
        )


def _check_socket(address: str, field: str) -> None:
    _check_path(address.removeprefix("unix:"), field)
    with _as_refusal():
        check_address(address, field)


def _check_path(path: str, field: str) -> None:
    if not PLAIN_PATH.fullmatch(path):
        raise PermanentError(
            f'{field}: "{path}" is not valid; use an absolute path of letters, digits and ._-/@:+,'
        )


def split_address(address: str, field: str) -> tuple[str, int]:
    with _as_refusal():
        _, host, port = parse_address(address, field)
    if not host or not port:
        raise PermanentError(f'{field}: "{address}" is not an address; use HOST:PORT, [V6]:PORT or unix:PATH')
    if (":" in host) != address.startswith("["):  # tor reads it as it is written
        raise PermanentError(
            f'{field}: "{address}" is not an address; put an IPv6 address in brackets: [::1]:9735'
        )
    return host, port


def split_url(url: str, field: str) -> tuple[str, int, str]:
    """Host, port and path of an http URL."""
    found = re.fullmatch(r"http://([^/\s]+)(/\S*)", url)
    if not found:
        raise PermanentError(f"{field}: {shown(url)} is not a URL of the form http://HOST:PORT/PATH")
    return *split_address(found.group(1), field), found.group(2)


def password(control: ControlPortConfig) -> str:
    """The control password, or "". Raises PermanentError where its file can't be read."""
    if not control.password_file:
        return control.password
    return first_line(control.password_file, "control.password_file")


def first_line(path: str, field: str) -> str:
    """Raises PermanentError where the file can't be read."""
    with _as_refusal(f"{field}: "):
        return read_text(Path(path), "let lntor's user read it").partition("\n")[0]


@contextmanager
def _as_refusal(prefix: str = "") -> Iterator[None]:
    """Convert the node's `Invalid`, raised by the shared parsers, to PermanentError."""
    try:
        yield
    except Invalid as error:
        raise PermanentError(f"{prefix}{error}") from error
