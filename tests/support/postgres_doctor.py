"""What `lnnode doctor` has against a PostgreSQL database."""

import time

from node.config.model import BackendConfig
from node.doctor import database as doctor_database
from node.doctor.finding import Severity


def complaints(url):
    """The levels of what the doctor has against the database."""
    found = doctor_database.database(BackendConfig(database=url), time.time())
    return [
        each.level for each in found if each.level is not Severity.GOOD and each.text.startswith("database")
    ]
