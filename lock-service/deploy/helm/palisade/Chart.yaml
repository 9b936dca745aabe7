apiVersion: v2
name: palisade
description: A cluster of Palisade, a distributed lock service
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.25.0-0"
keywords: [distributed-lock, leader-election, raft]
