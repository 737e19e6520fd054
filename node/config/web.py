"""The `web` section: the cluster's status page."""

from typing import Annotated

from node.config.addresses import is_loopback
from node.config.section import ConfigSection, about
from node.errors import Refused
from node.inputs.addresses import check_address


class WebConfig(ConfigSection, frozen=True):
    listen: Annotated[str, about("HOST:PORT of the web dashboard. If empty, off.")] = ""
    password: Annotated[str, about("Password of the dashboard; the user name is ignored.")] = ""
    controls: Annotated[
        bool,
        about(
            "Allow the dashboard to drain frontends, and to create and disable offers. Otherwise it is read-only."
        ),
    ] = False
    splices: Annotated[
        bool,
        about(
            "Allow the dashboard to splice funds between the wallet and channels, but to no other address."
        ),
    ] = False


def check_web(web: WebConfig, network: str, source: str) -> None:
    """Raises Refused."""
    if not web.listen:
        return
    check_address(web.listen, f"{source}: web.listen")
    if not web.password and (network != "regtest" or not is_loopback(web.listen)):
        raise Refused(
            f"{source}: web.password: is missing; anyone who reaches {web.listen} could see all balances"
        )
