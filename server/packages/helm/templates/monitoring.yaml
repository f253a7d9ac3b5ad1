{{- $monitor := .Values.podMonitor | default dict }}
{{- if $monitor.enabled }}
{{- $labels := merge (include "varve.labels" . | fromJson) ($monitor.labels | default dict) | toJson }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  selector:
    matchLabels: {{ include "varve.labels" . }}
  podMetricsEndpoints:
    - port: metrics
---
{{- /* The rules apply only to this release: etcd and other releases have metrics of the same names. */}}
{{- $own := printf `expr: (${1}) and on (job) up{job="%s/%s"}` .Release.Namespace .Release.Name }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  {{- regexReplaceAll "expr: (.+)" (.Files.Get "alerts.yaml") $own | nindent 2 }}
{{- end }}
