"""IP addresses and networks that operators name in calls: balancers, subnets, Prometheus."""

import ipaddress

from node.errors import Invalid


def checked_network(text: str, field: str, what: str = "an IP address or network") -> str:
    """In its normal form. Raises Invalid."""
    try:
        network = ipaddress.ip_network(text.strip(), strict=False)
    except ValueError:
        network = None
    if network is None or not network.prefixlen or "%" in text:
        raise Invalid(f"{field}: {text!r:.80} is not {what}; use 10.0.0.5 or 10.0.0.0/24")
    return str(network.network_address if network.num_addresses == 1 else network)


def normal_ip(text: str) -> str:
    """Empty for a host name."""
    try:
        return "" if "%" in text else str(ipaddress.ip_address(text))
    except ValueError:
        return ""


def is_same_ip(one: str, other: str) -> bool:
    """False for a host name."""
    if not (normal_ip(one) and normal_ip(other)):
        return False
    first, second = (getattr(ip, "ipv4_mapped", None) or ip for ip in map(ipaddress.ip_address, (one, other)))
    return first == second


def is_in(address: str, network: str) -> bool:
    """False for a host name."""
    if not normal_ip(address):
        return False
    parsed = ipaddress.ip_address(address)
    return (getattr(parsed, "ipv4_mapped", None) or parsed) in ipaddress.ip_network(network)
