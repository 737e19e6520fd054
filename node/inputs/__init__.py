"""What people type, paste and save, parsed in one place for all programs; and other people's text, made safe to show."""
