# Alerts for "leasemq-gateway --http HOST:PORT". Load this file only if you run a gateway.
# To test a change: promtool test rules gateway-alerts_test.yml
groups:
  - name: leasemq-gateway
    rules:
      # Code 42900 only slows a consumer down. One refusal stays in the metric for a minute.
      - alert: LeasemqGatewayRefusesConsumers
        expr: sum by (group, topic) (leasemq_gateway_refused_consumers{code!="42900"}) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} RocketMQ consumers get no messages. The gateway's log says why, under 'refused a consumer'."
          runbook: docs/rocketmq-gateway.md#monitoring
