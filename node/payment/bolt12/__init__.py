"""BOLT 12: encoding and validating offers, invoice requests and invoices."""
