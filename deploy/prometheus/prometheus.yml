# For Prometheus: a broker at the machine desk-1 that was started with
#   --http 0.0.0.0:7652 --http-tls --tls-cert FILE --tls-key FILE --metrics-token-file FILE
# For a broker without --http-tls on the machine of Prometheus leave out scheme, tls_config and authorization.
global:
  scrape_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: leasemq
    scheme: https
    tls_config: {ca_file: /etc/prometheus/leasemq-ca.crt} # the authority of the broker's certificate
    authorization: {credentials_file: /etc/prometheus/leasemq-token} # the same line as in the broker's file
    static_configs:
      - targets: ["desk-1:7652"]

  # Metrics of single groups. Without this job, the dashboard's group panels are empty.
  - job_name: leasemq-groups
    metrics_path: /metrics/groups
    params: {group: [".*"]}
    scheme: https
    tls_config: {ca_file: /etc/prometheus/leasemq-ca.crt}
    authorization: {credentials_file: /etc/prometheus/leasemq-token}
    static_configs:
      - targets: ["desk-1:7652"]

  # Metrics of single tasks, for the dashboard's task panels and the alert LeasemqTaskFailing.
  - job_name: leasemq-tasks
    metrics_path: /metrics/tasks
    params: {group: [".*"]}
    scheme: https
    tls_config: {ca_file: /etc/prometheus/leasemq-ca.crt}
    authorization: {credentials_file: /etc/prometheus/leasemq-token}
    static_configs:
      - targets: ["desk-1:7652"]
