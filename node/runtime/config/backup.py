"""Where the backup of the channels goes that never gets old."""

from typing import Annotated

from node.runtime.config.section import Section, about


class ChannelBackupConfig(Section, frozen=True):
    file: Annotated[
        str,
        about(
            "Path of the static channel backup (SCB), rewritten at every open and close. If empty, "
            "DATA_DIR/channels.backup."
        ),
    ] = ""
    command: Annotated[
        str, about("Shell command that receives each new backup on standard input, to copy it off the host.")
    ] = ""
