apiVersion: v2
name: leasemq
description: A message broker and job queue whose unit of consumption is a lease
type: application
version: 0.13.0
appVersion: 0.13.0
kubeVersion: ">=1.27.0-0"
home: https://github.com/leasemq/leasemq
keywords: [queue, jobs, broker]
