{{- $backup := .Values.backup | default dict }}
{{- if $backup.enabled }}
{{- $name := printf "%s-backup" .Release.Name }}
{{- $labels := dict "app.kubernetes.io/name" "varve-backup" "app.kubernetes.io/instance" .Release.Name | toJson }}
{{- if not $backup.existingClaim }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  {{- include "varve.claim" (dict "size" ($backup.size | default "50Gi") "class" $backup.class) | nindent 2 }}
---
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  # A directory has one follower.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "varve.pod" . | nindent 6 }}
      containers:
        - name: backup
          {{- include "varve.container" . | nindent 10 }}
          resources: {requests: {cpu: 50m, memory: 64Mi}, limits: {cpu: 1, memory: 512Mi}}
          command:
            - varvectl
            - snapshot
            - follow
            - /backup/varve
            - --metrics-file=/backup/varve.prom
            {{- range $backup.flags }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: VARVECTL_ENDPOINTS
              value: {{ include "varve.scheme" . }}://{{ .Release.Name }}.{{ .Release.Namespace }}.svc:2379
            {{- with $backup.userSecret }}
            - name: VARVECTL_USER
              valueFrom: {secretKeyRef: {name: {{ quote . }}, key: username}}
            - name: VARVECTL_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ quote . }}, key: password}}
            {{- end }}
            {{- if .Values.tlsSecret }}
            {{- include "varve.tlsVariables" . | nindent 12 }}
            {{- end }}
          # The pod is ready while the backup has a state of the last 5 minutes.
          readinessProbe:
            exec:
              command:
                - awk
                - /^varve_backup_timestamp_seconds/ { newest = $2 } END { exit systime() - newest > 300 }
                - /backup/varve.prom
            timeoutSeconds: 5
          volumeMounts:
            - {name: backup, mountPath: /backup}
            {{- if .Values.tlsSecret }}
            - {name: tls, mountPath: /etc/varve/tls, readOnly: true}
            {{- end }}
      volumes:
        - name: backup
          persistentVolumeClaim: {claimName: {{ $backup.existingClaim | default $name | quote }}}
        {{- with .Values.tlsSecret }}
        - name: tls
          secret: {secretName: {{ . }}}
        {{- end }}
{{- end }}
