# Unit tests for gateway-alerts.yml: promtool test rules gateway-alerts_test.yml
rule_files: [gateway-alerts.yml]
evaluation_interval: 1m

tests:
  - name: only a lasting refusal counts
    interval: 1m
    input_series:
      - {series: 'leasemq_gateway_refused_consumers{group="bad",topic="t",code="40010",instance="a"}', values: 1x5}
      - {series: 'leasemq_gateway_refused_consumers{group="bad",topic="t",code="40010",instance="b"}', values: 2x5}
      - {series: 'leasemq_gateway_refused_consumers{group="deployed",topic="t",code="40010"}', values: 1 1 stale}
      - {series: 'leasemq_gateway_refused_consumers{group="throttled",topic="t",code="42900"}', values: 1x5}
    alert_rule_test:
      - {alertname: LeasemqGatewayRefusesConsumers, eval_time: 2m, exp_alerts: []}
      - alertname: LeasemqGatewayRefusesConsumers
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, group: bad, topic: t}
            exp_annotations:
              summary: 3 RocketMQ consumers get no messages. The gateway's log says why, under 'refused a consumer'.
              runbook: docs/rocketmq-gateway.md#monitoring
