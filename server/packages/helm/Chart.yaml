apiVersion: v2
name: varve
description: Varve, a replicated key-value store with etcd's semantics
type: application
version: 0.6.0
appVersion: 0.6.0
