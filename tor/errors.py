"""lntor's errors: permanent ones that the operator must fix, and transient ones that are retried."""


class PermanentError(Exception):
    """The operator has to change something, and the text says what. Retrying does not help."""


class TransientError(Exception):
    """It may succeed later. The text says what is awaited."""
