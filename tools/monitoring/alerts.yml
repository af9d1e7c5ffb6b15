# Alert rules for Prometheus. docs/reference/metrics.md describes the metrics.
groups:
  - name: pccl
    rules:
      - alert: PcclRunStalled
        expr: pccl_health{state="stalled"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The run at {{ $labels.instance }} is stalled"
          description: "The status page names the peer that the others wait for."
      - alert: PcclMasterDown
        expr: up{job="pccl"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The master at {{ $labels.instance }} does not answer"
          description: "Members wait for it for ten minutes if it keeps a journal. Start it again with the same journal."
      - alert: PcclMemberLost
        expr: pccl_members < max_over_time(pccl_members[15m])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The run at {{ $labels.instance }} has fewer members than before"
          description: "The events of the run name the lost peers and the reasons."
      - alert: PcclSlowLink
        expr: pccl_problems{kind="slow_link"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A link of the run at {{ $labels.instance }} delays the others"
          description: "pcclOptimizeTopology forms a ring that avoids it if there is one."
      - alert: PcclNoOuterStep
        expr: pccl_problems{kind="no_outer_step"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The run at {{ $labels.instance }} has diverged"
          description: "Its averages are not finite, so its model does not change."
      - alert: PcclRoundOverdue
        expr: pccl_problems{kind="overdue_round"} > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A round of the run at {{ $labels.instance }} is overdue"
          description: "No program makes a step. They hang, or evaluate for longer than before."
      - alert: PcclPeerLeftOut
        expr: pccl_problems{kind="left_out"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A machine of the run at {{ $labels.instance }} is left out"
          description: "The status page names it and the cause."
      - alert: PcclSlowMachine
        expr: pccl_problems{kind="slow_machine"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A machine slows the run at {{ $labels.instance }}"
          description: "The others wait for its steps. Drain it, or use AutoDiLoCo."
      - alert: PcclSaveFails
        expr: pccl_problems{kind="save_fails"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A machine of the run at {{ $labels.instance }} cannot save"
          description: "The status page names it and the cause."
      - alert: PcclNoRecentCheckpoint
        expr: pccl_trainers > 0 unless pccl_checkpoint_age_seconds < 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The run at {{ $labels.instance }} has no recent checkpoint"
          description: "The loss of all its machines would cost more than an hour of training."
