# promtool check rules alerts.yml; docs/operate/monitoring.md has the response to each.
groups:
  - name: lnnode
    rules:
      - alert: HostGone
        expr: up == 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "A process of the cluster does not answer"
          description: "It has ended, its host is gone, or a firewall is in between."
      - alert: BackendMissing
        expr: sum(lnnode_backend_ready) < 1 or absent(lnnode_backend_ready)
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "No backend is ready"
          description: "No payments are processed. Its /readyz names the cause."
      - alert: TwoBackendsReady
        expr: sum(lnnode_backend_ready) > 1
        for: 10s
        labels: {severity: page}
        annotations:
          summary: "Two backends say that they are ready"
          description: "One of them lost its lease and has not noticed; fencing keeps it from acting. Stop the one with the lower lnnode_epoch."
      - alert: LeaseRunsOut
        expr: lnnode_lease_left_seconds < 2
        for: 10s
        labels: {severity: page}
        annotations:
          summary: "The backend's lease is about to expire"
          description: "PostgreSQL is slow or unreachable."
      - alert: DiskOrClock
        expr: lnnode_host_alarms > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "A member's disk is filling, or its clock is wrong"
          description: "Run lnnode alarms. A backend exits when its disk is full."
      - alert: ChainLost
        expr: 'lnnode_chain_trouble{cause="away"} == 1'
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The backend can't follow the chain"
          description: "Breaches go undetected and new channels are refused until bitcoind is back."
      - alert: ChainStalls
        expr: 'lnnode_chain_trouble{cause="stalled"} == 1'
        for: 0m
        labels: {severity: page}
        annotations:
          summary: "No block for two hours (bitcoind.max_block_gap_s)"
          description: "New channels and payments are refused. Check bitcoind's peers and disk space."
      - alert: ChainSyncs
        expr: 'lnnode_chain_trouble{cause="syncing"} == 1'
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "bitcoind is far behind its headers"
          description: "New channels and payments are refused until it has caught up."
      - alert: BitcoindMissing
        expr: 'max by (instance, url) (lnnode_bitcoind_standing{standing=~"away|behind"}) == 1'
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "bitcoind {{ $labels.url }} is away or behind"
          description: "It cannot take over. `lnnode alarms` has the cause."
      - alert: BitcoindsDisagree
        expr: 'max by (instance, url) (lnnode_bitcoind_standing{standing=~"forked|faulty"}) == 1'
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "bitcoind {{ $labels.url }} is on another branch, or gives false answers"
          description: "The node follows the most work. One bitcoind may be eclipsed or compromised."
      - alert: CloseUnconfirmed
        expr: lnnode_closes_unconfirmed > 0
        for: 6h
        labels: {severity: ticket}
        annotations:
          summary: "A force close is unconfirmed after six hours"
          description: "`lnnode closes` shows it, and `lnnode bump` raises its feerate by CPFP."
      - alert: ClaimLate
        expr: lnnode_claims_blocks_left < 12
        for: 0m
        labels: {severity: page}
        annotations:
          summary: "A peer can claim an unswept force-close output within 12 blocks"
          description: "See `lnnode closes`. Fund the wallet, or raise the feerate with `lnnode bump`."
      - alert: PeerCheated
        expr: increase(lnnode_cheated_total[1h]) > 0
        for: 0m
        labels: {severity: page}
        annotations:
          summary: "Breach: a peer broadcast a revoked commitment"
          description: "Check in `lnnode closes` that the penalty transaction confirms."
      - alert: MoneyLost
        expr: increase(lnnode_lost_sat_total[1h]) > 0
        for: 0m
        labels: {severity: page}
        annotations:
          summary: "Funds of ours were claimed on-chain by someone else"
          description: "`money_lost` in the backend's log names channel and amount. Was the backend offline, or the wallet empty?"
      - alert: DataLost
        expr: 'lnnode_channels{phase="data_loss"} > 0'
        for: 0m
        labels: {severity: page}
        annotations:
          summary: "Data loss: a peer has proved that the database is stale"
          description: "Restore a newer database if one exists (docs/operate/backup-recovery.md). Otherwise the peer force-closes the channel."
      - alert: WalletLow
        expr: lnnode_wallet_sat < lnnode_wallet_reserve_sat
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "The wallet balance is below the anchor reserve"
          description: "Fund the wallet: an HTLC that can't pay its fee is lost at its expiry."
      - alert: WalletShortOfFeeSpike
        expr: lnnode_stress_deposit_sat > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "The wallet could not claim the HTLCs in flight in a fee spike"
          description: "`lnnode stress` shows how much to deposit."
      - alert: WalletUnusable
        expr: lnnode_wallet_usable == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "bitcoind's wallet cannot sign"
          description: "CPFP and HTLC transactions cannot be funded. `lnnode alarms` has the cause and the remedy."
      - alert: NoFrontend
        expr: lnnode_frontends < 1
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "The backend has no frontend"
          description: "No peer can reach the node."
      - alert: FrontendNotReady
        expr: lnnode_frontend_ready == 0 and lnnode_frontend_draining == 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "A frontend is not ready"
          description: "curl its /readyz: it says why."
      - alert: LinkSlow
        expr: lnnode_link_delay_seconds > 0.5
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "A frontend's link is slow"
          description: "The network is slow, or the backend is overloaded."
      - alert: LinkSilent
        expr: lnnode_link_silence_seconds > 2 or increase(lnnode_frontend_link_welcomes_total[10m]) > 3
        for: 0m
        labels: {severity: ticket}
        annotations:
          summary: "A frontend misses heartbeats, or its link keeps breaking"
          description: "A link ends after 3 s of silence; its sessions are held and taken up again."
      - alert: LinkQueueGrows
        expr: lnnode_link_queue_bytes > 16777216 or lnnode_frontend_link_queue_bytes > 16777216
        for: 30s
        labels: {severity: ticket}
        annotations:
          summary: "A link's queue grows"
          description: "The other side does not keep up."
      - alert: GraphOld
        expr: lnnode_link_graph_age_seconds > 60
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "A frontend's copy of the graph is old"
          description: "It serves stale gossip."
      - alert: VerdictsSlow
        expr: histogram_quantile(0.99, sum by (le, instance) (rate(lnnode_frontend_verdict_seconds_bucket[5m]))) > 5
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Gossip validation is slow"
          description: "bitcoind answers slowly, or the backend is at its limit."
      - alert: ChannelBackupFails
        expr: lnnode_channel_backup_failed == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The static channel backup cannot be written"
          description: "After a disk loss, newer channels could be recovered only from peer storage. `getinfo` says why."
      - alert: CommitsSlow
        expr: histogram_quantile(0.99, sum by (le, instance) (rate(lnnode_commit_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The database is slow"
          description: "Every payment waits for it."
      - alert: VersionsDiffer
        expr: lnnode_versions > 1
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "The cluster runs more than one version"
          description: "Finish the upgrade."
      - alert: HandshakesFail
        expr: 'sum by (instance) (rate(lnnode_frontend_handshakes_failed_total{cause!="connection_lost"}[5m])) > 20'
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Many handshakes fail"
          description: "This may be a scan or a DoS attempt; see the cause label."
      - alert: HandshakesRefused
        expr: rate(lnnode_handshakes_refused_total[5m]) > 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Handshakes are being rate-limited"
          description: "handshakes_per_s is reached."
      - alert: ForwardsFail
        expr: 'rate(lnnode_forwards_total{outcome="failed"}[15m]) > 10 * rate(lnnode_forwards_total{outcome="settled"}[15m]) + 1'
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "Most forwards fail"
          description: "Balances are one-sided, or peers are offline."
      - alert: ChannelsUnusable
        expr: 'lnnode_channels_usable < 0.8 * sum without (phase) (lnnode_channels{phase="normal"})'
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "One channel in five can't be used"
          description: "Their peers are offline."
      - alert: WaitOverdue
        expr: lnnode_waits_overdue > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} waits of kind {{ $labels.wait }} are overdue"
          description: "`lnnode alarms` names them, with a remedy."
      - alert: FilesRunOut
        expr: process_open_fds / process_max_fds > 0.8
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "File descriptors are running out"
          description: "Raise LimitNOFILE or add a frontend."
      - alert: CertificateExpires
        expr: '(lnnode_certificate_expiry_timestamp_seconds > 0 or lnnode_member_certificate_expiry_timestamp_seconds > 0) - time() < 14 * 86400'
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "A certificate expires within 14 days"
          description: "See `lnnode members`. With an offline CA, issue a new one."
      - alert: WatchtowerBehind
        expr: lnnode_watchtower_up == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The tower {{ $labels.tower }} fails or lags"
          description: "It could not punish a breach with the newest states. `lnnode tower list` has the cause."
      - alert: MemberDown
        expr: lnnode_member_up == 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.member }} is out of touch with the leader"
          description: "Start it, or remove it with `lnnode remove`."
