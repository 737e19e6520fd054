"""The static backup of channels: ours, which `lnnode recover` reads."""

from lndapi.calls import serve
from lndapi.handlers.channels import funding_output
from lndapi.node import Node
from lndapi.protos import lightning_pb2 as ln


@serve("lnrpc.Lightning.ExportAllChannelBackups")
async def export_all_channel_backups(node: Node, _: ln.ChanBackupExportRequest) -> ln.ChanBackupSnapshot:
    made = await node.ask("channelbackup")
    points = tuple(
        ln.ChannelPoint(
            funding_txid_str=each["funding_txid"],
            output_index=funding_output(each["channel_id"], each["funding_txid"]),
        )
        for each in await node.ask("channels")
        if each["funding_txid"]
    )
    sealed = bytes.fromhex(made["backup"])
    return ln.ChanBackupSnapshot(
        multi_chan_backup=ln.MultiChanBackup(chan_points=points, multi_chan_backup=sealed)
    )
