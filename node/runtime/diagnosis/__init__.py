"""The one diagnosis behind the log, `/readyz`, `lnnode alarms` and `lnnode doctor`."""
