"""Static channel backups. They are in the node's format: only this node's seed opens them, and LND's are not read."""

from collections.abc import AsyncIterator
from contextlib import aclosing

from lndapi.calls import serve
from lndapi.errors import NodeRefusedError, request_error
from lndapi.handlers.channel_events import channel_events
from lndapi.handlers.channel_stages import point_name, point_of
from lndapi.node import HandlerContext
from lndapi.protos import lightning_pb2 as ln
from node.errors import ErrorCode

IN_THE_BACKUP = "the backup itself names its channels, and LND ignores this too"
LINK_EVENTS = (ln.ChannelEventUpdate.ACTIVE_CHANNEL, ln.ChannelEventUpdate.INACTIVE_CHANNEL)


@serve("lnrpc.Lightning.ExportAllChannelBackups")
async def export_all_channel_backups(
    node: HandlerContext, _: ln.ChanBackupExportRequest
) -> ln.ChanBackupSnapshot:
    made = await node.api.exportbackup()
    singles = [
        ln.ChannelBackup(
            chan_point=point_of(each["funding_outpoint"]), chan_backup=bytes.fromhex(each["backup"])
        )
        for each in made["channels"]
    ]
    return ln.ChanBackupSnapshot(
        single_chan_backups=ln.ChannelBackups(chan_backups=singles),
        multi_chan_backup=ln.MultiChanBackup(
            chan_points=[each.chan_point for each in singles], multi_chan_backup=bytes.fromhex(made["backup"])
        ),
    )


@serve("lnrpc.Lightning.ExportChannelBackup", reads="chan_point")
async def export_channel_backup(
    node: HandlerContext, request: ln.ExportChannelBackupRequest
) -> ln.ChannelBackup:
    wanted = point_name(request.chan_point)
    for each in (await node.api.exportbackup())["channels"]:
        if each["funding_outpoint"] == wanted:
            return ln.ChannelBackup(chan_point=request.chan_point, chan_backup=bytes.fromhex(each["backup"]))
    raise request_error("unable to find target channel")


@serve(
    "lnrpc.Lightning.VerifyChanBackup",
    reads="single_chan_backups.chan_backups.chan_backup multi_chan_backup.multi_chan_backup",
    hints={
        "single_chan_backups.chan_backups.chan_point": IN_THE_BACKUP,
        "multi_chan_backup.chan_points": IN_THE_BACKUP,
    },
)
async def verify_chan_backup(
    node: HandlerContext, request: ln.ChanBackupSnapshot
) -> ln.VerifyChanBackupResponse:
    is_single, singles = request.HasField("single_chan_backups"), request.single_chan_backups.chan_backups
    if is_single == request.HasField("multi_chan_backup"):
        raise request_error(
            f"either a Single or Multi channel backup must be specified{', but not both' * is_single}"
        )
    if is_single and len(singles) != 1:
        raise request_error("only one Single is accepted at a time")
    sealed = singles[0].chan_backup if is_single else request.multi_chan_backup.multi_chan_backup
    try:
        found = await node.api.verifybackup(backup=sealed.hex())
    except NodeRefusedError as error:
        raise request_error(
            f"invalid {'single' if is_single else 'multi'} channel backup: {_cause(error)}"
        ) from error
    return ln.VerifyChanBackupResponse(chan_points=[each["funding_outpoint"] for each in found["channels"]])


@serve(
    "lnrpc.Lightning.RestoreChannelBackups",
    reads="chan_backups.chan_backups.chan_backup multi_chan_backup",
    hints={"chan_backups.chan_backups.chan_point": IN_THE_BACKUP},
)
async def restore_channel_backups(
    node: HandlerContext, request: ln.RestoreChanBackupRequest
) -> ln.RestoreBackupResponse:
    """Only channels that the database lacks are touched: their peers are asked to force close."""
    is_multi = request.HasField("multi_chan_backup")
    sealed = (
        [request.multi_chan_backup]
        if is_multi
        else [each.chan_backup for each in request.chan_backups.chan_backups]
    )
    try:
        found = await node.api.restorebackup(backups=[each.hex() for each in sealed])
    except NodeRefusedError as error:
        raise request_error(
            f"unable to unpack {'chan backup' if is_multi else 'single backups'}: {_cause(error)}"
        ) from error
    return ln.RestoreBackupResponse(num_restored=len(found["restored"]))


@serve("lnrpc.Lightning.SubscribeChannelBackups")
async def subscribe_channel_backups(
    node: HandlerContext, _: ln.ChannelBackupSubscription
) -> AsyncIterator[ln.ChanBackupSnapshot]:
    async with aclosing(channel_events(node)) as updates:
        async for update in updates:
            if update.type not in LINK_EVENTS:
                yield await export_all_channel_backups(node, ln.ChanBackupExportRequest())


def _cause(error: NodeRefusedError) -> str:
    """The error text: LND's for a backup that cannot be decrypted, since clients match it."""
    is_unreadable = error.error_code == ErrorCode.INVALID_ARGUMENT
    return "chacha20poly1305: message authentication failed" if is_unreadable else error.text
