# Node `a` has every problem from the third minute on; node `b` sees the same failing job, and
# node `c` has lost the database.
rule_files: [../../../deploy/prometheus-rules.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="everbell",instance="a"}', values: 1 1 1 0x20}
      - {series: 'up{job="everbell",instance="b"}', values: 1x23}
      - series: everbell_job_attention_seconds{instance="a",project="p",exported_job="backup",cause="lost"}
        values: _ _ _ 0+60x20
      - series: everbell_job_attention_seconds{instance="b",project="p",exported_job="backup",cause="lost"}
        values: _ _ _ 0+60x20
      - {series: 'everbell_runs_total{instance="a",state="missed"}', values: 0 0 0 13x20}
      - {series: 'everbell_runs_total{instance="b",state="missed"}', values: 0x23}
      - {series: 'process_start_time_seconds{job="everbell",instance="a"}', values: 0x23}
      - {series: 'everbell_live_runs{instance="a"}', values: 1 1 1 95x20}
      - {series: 'everbell_workers{instance="a"}', values: 100x23}
      - {series: 'everbell_lease_age_seconds{instance="a"}', values: 1 1 1 5x20}
      - {series: 'everbell_lease_seconds{instance="a"}', values: 6x23}
      - {series: 'everbell_database_up{instance="a"}', values: 1x23}
      - {series: 'everbell_database_up{instance="c"}', values: 1 1 1 0x20}
      - {series: 'everbell_lease_age_seconds{instance="c"}', values: 1 1 1 60+60x20}
      - {series: 'everbell_lease_seconds{instance="c"}', values: 6x23}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 2m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="EverbellNodeDown"}', value: 1}
          - {labels: '{alertname="EverbellJobNeedsAttention"}', value: 1}
          - {labels: '{alertname="EverbellRunsMissed"}', value: 1}
          - {labels: '{alertname="EverbellRunsMissedAtStart"}', value: 1}
          - {labels: '{alertname="EverbellWorkersBusy"}', value: 1}
          - {labels: '{alertname="EverbellDatabaseSlow"}', value: 1}
          - {labels: '{alertname="EverbellDatabaseDown"}', value: 1}
