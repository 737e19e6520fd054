"""Recognizes TLS failures that a wrong clock causes, which look like a firewall or a wrong CA."""

import ssl

SET_THE_CLOCK = "compare the clocks of both hosts (`timedatectl`), and run an NTP client on each"
NOT_YET_VALID, HAS_EXPIRED = 9, 10  # OpenSSL's X509_V_ERR_CERT_*


def is_about_dates(error: BaseException | None) -> bool:
    """Whether one side found a certificate expired or not yet valid."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return getattr(error, "verify_code", None) in (NOT_YET_VALID, HAS_EXPIRED)
    return getattr(error, "reason", None) == "SSLV3_ALERT_CERTIFICATE_EXPIRED"
