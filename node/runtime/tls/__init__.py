"""Certificates and mutual TLS for the link."""
