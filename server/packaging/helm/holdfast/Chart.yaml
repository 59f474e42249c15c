apiVersion: v2
name: holdfast
description: A Redis-protocol server, as a Raft cluster that forms, heals and backs itself up
type: application
version: 0.11.0
appVersion: "0.11.0"
kubeVersion: ">=1.25.0-0"
keywords: [redis, raft, locks]
