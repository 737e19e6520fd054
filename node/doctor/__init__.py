"""`lnnode doctor`: checks of a configuration and of what it points to."""
