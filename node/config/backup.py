"""The `channel_backup` section: where the static channel backup is written."""

from typing import Annotated

from node.config.section import ConfigSection, about


class ChannelBackupConfig(ConfigSection, frozen=True):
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
