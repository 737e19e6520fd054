"""`lnnode certs`: a private CA for the link, which issues and revokes one certificate per member."""

import datetime as dt
from pathlib import Path
from typing import Annotated

import typer
from cryptography import x509

from node.errors import Refused
from node.runtime.private_files import write_private
from node.runtime.tls.certificates import (
    IssuedCertificate,
    MemberRole,
    issue,
    member_of,
    new_authority,
    new_shared,
    read_certificate,
    read_revocations,
    revocations,
)

AUTHORITY_DAYS = 3_650
MEMBER_DAYS = 825

app = typer.Typer(no_args_is_help=True, help="Manage the TLS certificates of the frontend-backend link.")
Place = Annotated[Path, typer.Option("--dir", help="Directory of the CA and the certificates.")]
DEFAULT_PLACE = Path("~/.lnnode/certs")


@app.command()
def init(
    place: Place = DEFAULT_PLACE,
    days: Annotated[int, typer.Option(min=1, help="Validity of the CA in days.")] = AUTHORITY_DAYS,
    *,
    shared: Annotated[
        bool, typer.Option("--shared", help="Create one certificate for all members instead.")
    ] = False,
) -> None:
    """Create a CA, or with --shared one certificate that all members use."""
    place = place.expanduser()
    for name in ("authority.pem", "shared.pem"):
        if (place / name).exists():
            raise Refused(f"{place / name}: already exists; choose another --dir")
    place.mkdir(parents=True, exist_ok=True, mode=0o700)
    if shared:
        _keep(place, "shared", new_shared(_now(), days))
        _show_settings(place, "shared", "shared")
        return
    authority = new_authority(_now(), days)
    _keep(place, "authority", authority)
    write_private(place / "revoked.pem", revocations(authority, {}, _now()))
    (place / "issued").mkdir(mode=0o700)
    typer.echo(f"{place}: CA created; keep authority.key off all hosts that run a member")
    typer.echo("next: lnnode certs issue NAME --role backend, and one --role frontend for each frontend")


@app.command("issue")
def issue_member(
    name: Annotated[str, typer.Argument(help="The frontend's id, or any name for a backend.")],
    role: Annotated[
        MemberRole | None,
        typer.Option(
            metavar="backend|frontend", help="The member's role. By default the one it has, or frontend."
        ),
    ] = None,
    place: Place = DEFAULT_PLACE,
    days: Annotated[int, typer.Option(min=1, help="Validity in days.")] = MEMBER_DAYS,
) -> None:
    """Issue a member's certificate and key. Use the same name again to renew it."""
    place = place.expanduser()
    role = role or _role_of(place, name)
    if role not in (MemberRole.BACKEND, MemberRole.FRONTEND) or name in (
        "authority",
        "revoked",
        "shared",
    ):
        raise Refused(
            f'cannot issue "{name}" as {role.value}: the role must be backend or frontend, and the names '
            "authority, revoked and shared are reserved; for a shared certificate use `init --shared`"
        )
    issued = issue(_authority(place), name, role, _now(), days)
    serial = read_certificate(issued.certificate, name).serial_number
    write_private(place / "issued" / f"{serial:x}.pem", issued.certificate)
    _keep(place, name, issued)
    _show_settings(place, name, "authority")


def _role_of(place: Path, name: str) -> MemberRole:
    """The role in the member's current certificate, so that a renewal does not turn a backend into a frontend."""
    current = place / f"{name}.pem"
    earlier = [each for each in _read_issued(place) if member_of(each).name == name]
    if earlier and current.exists():
        return member_of(read_certificate(_read(current), str(current))).role
    newest = max(earlier, key=lambda each: each.not_valid_before_utc, default=None)
    return MemberRole.FRONTEND if newest is None else member_of(newest).role


@app.command()
def revoke(
    name: Annotated[str, typer.Argument(help="The member whose certificates are revoked.")],
    place: Place = DEFAULT_PLACE,
) -> None:
    """Revoke all certificates of a member. Then copy revoked.pem to every member."""
    place = place.expanduser()
    authority = _authority(place)
    serials = _read_revoked(place, authority)
    found = [each for each in _read_issued(place) if member_of(each).name == name]
    if not found:
        raise Refused(f'nothing was issued to "{name}"; `lnnode certs show` lists who has a certificate')
    for certificate in found:
        serials.setdefault(certificate.serial_number, _now())
    write_private(place / "revoked.pem", revocations(authority, serials, _now()))
    typer.echo(
        f"{name}: {len(found)} revoked; copy {place / 'revoked.pem'} to every member; no restart is needed"
    )


@app.command()
def show(place: Place = DEFAULT_PLACE) -> None:
    """List issued certificates: name, role, serial number, expiry and state."""
    place = place.expanduser()
    if (place / "shared.pem").exists():
        _line(read_certificate(_read(place / "shared.pem"), "shared.pem"), "good")
        return
    authority = _authority(place)
    serials = _read_revoked(place, authority)
    issuer = read_certificate(authority.certificate, "authority.pem")
    typer.echo(f"authority until {issuer.not_valid_after_utc:%Y-%m-%d}")
    for certificate in sorted(
        _read_issued(place), key=lambda each: (member_of(each).name, each.not_valid_before_utc)
    ):
        since = serials.get(certificate.serial_number)
        expired = certificate.not_valid_after_utc < _now()
        _line(certificate, f"revoked {since:%Y-%m-%d}" if since else "expired" if expired else "good")


def _line(certificate: x509.Certificate, state: str) -> None:
    member, until = member_of(certificate), certificate.not_valid_after_utc
    typer.echo(f"{member.name}  {member.role.value}  {member.serial:x}  until {until:%Y-%m-%d}  {state}")


def _show_settings(place: Path, name: str, authority: str) -> None:
    """Print the `tls` section for the member's configuration."""
    typer.echo("tls:")
    typer.echo(f"  certificate: {place / name}.pem")
    typer.echo(f"  key: {place / name}.key")
    typer.echo(f"  authority: {place / authority}.pem")
    if authority == "authority":
        typer.echo(f"  revoked: {place / 'revoked.pem'}")


def _authority(place: Path) -> IssuedCertificate:
    return IssuedCertificate(_read(place / "authority.pem"), _read(place / "authority.key"))


def _read_revoked(place: Path, authority: IssuedCertificate) -> dict[int, dt.datetime]:
    issuer = read_certificate(authority.certificate, "authority.pem")
    path = place / "revoked.pem"
    return read_revocations(_read(path), issuer, str(path))


def _read_issued(place: Path) -> list[x509.Certificate]:
    return [read_certificate(_read(path), str(path)) for path in (place / "issued").glob("*.pem")]


def _keep(place: Path, name: str, issued: IssuedCertificate) -> None:
    """Write the key before the certificate, so that no certificate lacks its key. Both are owner-only."""
    write_private(place / f"{name}.key", issued.key)
    write_private(place / f"{name}.pem", issued.certificate)


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise Refused(f"{path}: {error.strerror}; `lnnode certs init` makes it, --dir says where") from error


def _now() -> dt.datetime:
    return dt.datetime.now(dt.UTC).replace(microsecond=0)
