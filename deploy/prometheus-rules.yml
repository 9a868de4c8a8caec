# Alerting rules for Everbell. List this file under `rule_files` in prometheus.yml.
# They expect a scrape job named `everbell`. Prometheus uses the label `job` for that name, so the
# name of an Everbell job is in `exported_job`.
groups:
  - name: everbell
    rules:
      - alert: EverbellNodeDown
        expr: up{job="everbell"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The node {{ $labels.instance }} is down"

      - alert: EverbellDatabaseDown
        expr: everbell_database_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} can't use the database, so it starts no jobs"

      # Every node reports all jobs, so the rule leaves out which node did.
      - alert: EverbellJobNeedsAttention
        expr: max by (project, exported_job) (everbell_job_attention_seconds)
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.exported_job }} has failed or is stalled; `everbell why` shows the cause"

      - alert: EverbellRunsMissed
        expr: sum(increase(everbell_runs_total{state="missed"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: Runs were missed in the last hour

      # A node counts the runs of an outage before its first scrape, which is no increase.
      - alert: EverbellRunsMissedAtStart
        expr: >-
          sum by (instance) (everbell_runs_total{state="missed"}) > 0
          and on (instance) time() - process_start_time_seconds{job="everbell"} < 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has recorded missed runs since it started"

      - alert: EverbellWorkersBusy
        expr: everbell_live_runs / everbell_workers > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Almost all workers of {{ $labels.instance }} are busy"

      - alert: EverbellDatabaseSlow
        expr: everbell_lease_age_seconds > everbell_lease_seconds / 2 unless everbell_database_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The database is too slow for the heartbeats of {{ $labels.instance }}"
