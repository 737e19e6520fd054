"""Recovery after a loss of the database: static channel backups and peer storage."""
