"""The entry point of `lnnode`."""

from node.inputs.startup import prepare_process


def main() -> None:
    prepare_process()
    from node.cli import main as run  # noqa: PLC0415 - the settings above speed this import up

    run()
