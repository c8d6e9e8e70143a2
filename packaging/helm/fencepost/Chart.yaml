apiVersion: v2
name: fencepost
description: A Kafka protocol gateway, as one broker on a disk or several on PostgreSQL
version: 0.4.0
# The first version that labels a pod with its ordinal.
kubeVersion: ">=1.28.0-0"
