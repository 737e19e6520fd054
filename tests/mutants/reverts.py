"""The fixes of release 0.3.0 for wallet, fee and recovery faults, each undone: `plant.py --reverts` hunts these alone.

Where the old code is gone, a revert is the smallest edit that brings the fault's effect back.
"""

from bugs import Bug, Edit

REVERTS = (
    # the wallet
    Bug(
        "the UTXO of a CPFP child whose commitment lost stays spent",
        "backend/chain/wallet/fee_coins.py",
        "await wallet.abandon(txid)",
        "pass",
        needs="stuck_htlcs:race",
    ),
    Bug(
        "one UTXO pays for one HTLC per block",
        "feebump/planner/jobs.py",
        "len(batch) >= MAX_BATCH_SIZE",
        "len(batch) >= 1",
        also=(
            Edit("feebump/planner/pool.py", "MAX_UNCONFIRMED_SCANNED = 64", "MAX_UNCONFIRMED_SCANNED = 0"),
            Edit("feebump/fee_inputs.py", "MAX_CHANGE_OUTPUTS = 8", "MAX_CHANGE_OUTPUTS = 1"),
        ),
        needs="stuck_htlcs:incoming,stuck_htlcs:deadline",
    ),
    Bug(
        "a wallet that cannot afford the target feerate bids nothing",
        "feebump/planner/bump_builder.py",
        "if funded is not None and not draft.is_gain(job, current_per_kw, funded[0].feerate_per_kw):",
        "if funded is not None and funded[0].feerate_per_kw < target_per_kw:",
        needs="stuck_htlcs:deadline,fee_spike",
    ),
    Bug(
        "a missing wallet stops claims that need no wallet input",
        "backend/chain/wallet/health.py",
        "if not self.script or (can_wait and self._may_be_lost):",
        "if outpoint not in self._scripts:",
        needs="wallet_fault:missing",
    ),
    Bug(
        "a locked wallet raises no alarm",
        "backend/api/alarms.py",
        "    if wallet.problem is not None:",
        "    if False:",
        needs="wallet_fault:locked",
    ),
    Bug(
        "UTXOs stay locked after a refused funding or withdrawal",
        "backend/chain/wallet/fundings.py",
        "refused = await self._wallet.unlock_coins(free)",
        "refused = []",
        needs="withdraw",
    ),
    # fees
    Bug(
        "the sweeper takes its own bid for a rival's",
        "backend/chain/feebump/sweep_txs.py",
        "is_rival = not self.is_ours(outpoint, sweepable.spender)",
        "is_rival = True",
        also=(
            Edit("backend/chain/feebump/sweep_txs.py", "needed = max(least, ", "needed = max(least * 2, "),
            Edit(
                "backend/chain/feebump/planner_input.py",
                "if txid is not None and self._sweeps.is_ours(outpoint, txid):",
                "if False:",
            ),
        ),
        needs="stuck_htlcs:incoming",
    ),
    Bug(
        "the timeout of our own payment is bid as urgent",
        "backend/chain/feebump/sweeper.py",
        "return self._paired_htlc(HtlcKey(channel.channel_id, True, htlc_id)) is not None",
        "return True",
        also=(
            Edit(
                "feebump/claim_fees.py",
                "return min(wanted, max(FIRST_FEERATE_FACTOR * next_block_per_kw, grown))",
                "return wanted",
            ),
        ),
        needs="stuck_htlcs:outgoing",
    ),
    Bug(
        "a commitment that stays unconfirmed raises no alarm",
        "backend/api/alarms.py",
        "LATE_COMMITMENT_BLOCKS = 18",
        "LATE_COMMITMENT_BLOCKS = -10_000",
        needs="stuck_htlcs:hub,fee_spike",
    ),
    Bug(
        "the fee of a withdrawal comes out of the anchor reserve",
        "backend/chain/wallet/fundings.py",
        "if amount_sat + fee_sat > free_sat:",
        "if amount_sat > free_sat:",
        needs="withdraw",
    ),
    Bug(
        "close takes any feerate",
        "backend/api/handlers/closing.py",
        "rate_per_kw = arguments.checked_feerate_per_kw(feerate_per_kw)",
        "rate_per_kw = feerate_per_kw",
        needs="channel_churn",
    ),
    Bug(
        "a cooperative close pays to the wallet of the day the channel was opened",
        "channel/closing/shutdown.py",
        "policy.shutdown_script or ",
        "",
        needs="channel_churn",
    ),
    # recovery
    Bug(
        "a close that confirmed while the node was down is missed",
        "channel/static_backup.py",
        "return min(known, default=max(1, backup_height - MAX_UNCONFIRMED_BLOCKS))",
        "return backup.closed_height or backup_height",
        test="tests/node/backend/recovery/test_disk_loss.py::test_a_close_that_confirmed_while_we_were_down_is_found",
        needs="data_loss:static_backup,force_close",
    ),
    Bug(
        "a restart during a recovery ends the rescan above the close",
        "backend/chain/watch/channel_watches.py",
        "each.info.earliest_height if is_new else since or 0",
        "self._watcher.tip.height if record.channel.is_recovered else each.info.earliest_height if is_new else since or 0",
        test="tests/node/backend/recovery/test_disk_loss.py::test_an_interrupted_rescan_begins_again",
        needs="data_loss:static_backup,force_close,rpc_errors,kill",
    ),
    Bug(
        "a recovery overwrites the backup with one that lacks the channel",
        "backend/recovery/static_backups.py",
        "now = None if record is None else self",
        "now = None if record is None or record.channel.is_recovered else self",
        test="tests/node/backend/recovery/test_disk_loss.py::test_a_backup_of_an_earlier_release_is_enough_across_a_restart",
        needs="data_loss:static_backup",
    ),
    Bug(
        "division by zero in forwards to the peer of a recovered channel",
        "channel/limits.py",
        "0 if taken < MIN_UNRESERVED_SLOTS or 2 *",
        "0 if 2 *",
        test="tests/node/backend/recovery/test_disk_loss.py::test_a_new_channel_with_the_peer_of_a_recovered_one_forwards",
        also=(Edit("backend/graph/announcer.py", " and not record.channel.is_recovered", ""),),
        needs="data_loss,channel_churn",
    ),
    Bug(
        "a forward that was failed back is paid out",
        "backend/relay/htlcs.py",
        "if record.channel.restart.is_old_copy:  # not even",
        "if False:  # not even",
        test="tests/node/backend/recovery/test_stale_database.py::test_a_forward_that_was_failed_back_is_not_paid_out",
        also=(
            Edit(
                "backend/relay/htlcs.py",
                "if record.channel.awaits_reestablish:  # in a machine",
                "if False:  # in a machine",
            ),
        ),
        needs="data_loss:database",
    ),
    Bug(
        "a cancelled hold invoice is reported as paid, a paid one as cancelled",
        "backend/payments/receiving.py",
        "is_in_doubt = all(stale) if stale else row.is_in_doubt",
        "is_in_doubt = False",
        test="tests/node/backend/recovery/test_stale_database.py::test_a_hold_invoice_of_a_stale_channel_is_neither_paid_nor_cancelled",
        also=(
            Edit(
                "backend/relay/channel_htlcs.py",
                "            and not record.channel.restart.is_old_copy\n",
                "",
            ),
        ),
        needs="data_loss:database,peer_offline",
    ),
    Bug(
        "a settled payment is reported as failed",
        "backend/relay/htlcs.py",
        "if record.channel.is_stale and (\n",
        "if False and (\n",
        test="tests/node/backend/recovery/test_stale_database.py::test_a_payment_that_settled_after_the_copy_stays_pending",
        needs="data_loss:database,mine",
    ),
    Bug(
        "a newer commitment on chain does not stop a revoked broadcast on another channel",
        "channel/chain.py",
        "or not proves_data_loss(ch, kind, number):",
        "or True:",
        test="tests/node/backend/recovery/test_stale_database.py::test_a_newer_commitment_of_one_peer_stops_broadcasts_on_all_channels",
        needs="data_loss:snapshot,force_close,peer_offline",
    ),
    Bug(
        "changing `database` is taken for an older copy",
        "backend/store/engine.py",
        "if last_engine == engine_of(config):",
        "if True:",
        test="tests/node/backend/store/test_changed_engine.py",
        needs="data_loss:database",
    ),
)
