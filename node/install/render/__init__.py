"""`lnnode render`: deployment files from the membership."""
