"""BOLT 12: what readers and writers of offers, invoice requests and invoices must do."""
