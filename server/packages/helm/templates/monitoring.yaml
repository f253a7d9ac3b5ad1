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
{{- /* The rules apply only to this release: etcd and other releases have metrics of the same names. Pods that are gone have no `up`. */}}
{{- $own := printf `expr: (${1}) and on (job) last_over_time(up{job="%s/%s"}[1d])` .Release.Namespace .Release.Name }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  {{- regexReplaceAll "expr: (.+)" (.Files.Get "alerts.yaml") $own | nindent 2 }}
  {{- if (.Values.backup | default dict).enabled }}
        # The pod of the backup is ready while it has a recent state. kube-state-metrics reports that.
        - alert: VarveBackupIsOld
          expr: kube_deployment_status_replicas_available{namespace="{{ .Release.Namespace }}", deployment="{{ .Release.Name }}-backup"} == 0
          for: 10m
          labels:
            severity: critical
          annotations:
            summary: The backup of {{ .Release.Namespace }}/{{ .Release.Name }} has no state of the last 5 minutes.
  {{- end }}
{{- end }}
{{- $dashboard := .Values.dashboard | default dict }}
{{- if $dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-dashboard
  labels: {{ merge (include "varve.labels" . | fromJson) ($dashboard.labels | default dict) | toJson }}
data:
  varve.json: {{ .Files.Get "dashboard.json" | toJson }}
{{- end }}
