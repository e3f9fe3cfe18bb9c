apiVersion: v2
name: tidewater
description: An eventually consistent, sharded key-value store that serves Redis clients
type: application
version: 0.5.0
appVersion: "0.5.0"
kubeVersion: ">=1.30.0-0"
