"""lntor's errors: permanent ones that the operator must fix, and transient ones that are retried."""


class Refused(Exception):  # noqa: N818 - the answer to our own command
    """The operator has to change something, and the text says what. Retrying does not help."""


class Unavailable(Exception):  # noqa: N818 - a state of the world, not a fault of ours
    """It may succeed later. The text says what is awaited."""
