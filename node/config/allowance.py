"""The `allowance` section: an API password with spending limits, for a shop or an app."""

from typing import Annotated

from node.config.section import ConfigSection, about


class AllowanceConfig(ConfigSection, frozen=True):
    password: Annotated[
        str,
        about("Password that authorizes reading, invoices, and payments within these limits. If empty, off."),
    ] = ""
    per_payment_sat: Annotated[int, about("Limit per payment, including fees.", ge=1)] = 10_000
    per_day_sat: Annotated[int, about("Limit per day (UTC), including fees.", ge=1)] = 100_000
