{{- $labels := include "fencepost.labels" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "fencepost.name" . }}
  labels: {{- $labels | nindent 4 }}
spec:
  selector: {{- $labels | nindent 4 }}
    {{- if not .Values.state }}
    # A pod that `kubectl scale` adds has its own disk, and is therefore another cluster.
    apps.kubernetes.io/pod-index: "0"
    {{- end }}
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    - {name: admin, port: 9644, targetPort: admin}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "fencepost.name" . }}-brokers
  labels: {{- $labels | nindent 4 }}
spec:
  clusterIP: None
  # A broker can lead partitions before its first probe, and while it shuts down.
  publishNotReadyAddresses: true
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    - {name: peer, port: 9093, targetPort: peer}
