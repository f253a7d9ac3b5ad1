{{- $name := .Release.Name }}
{{- $replicas := int .Values.replicas }}
# In the template of the pods, another number would restart the members that stay.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-replicas
  labels: {{ include "varve.labels" . }}
  {{- if (.Values.restore).claim }}
  annotations:
    varve/restored: {{ toJson .Values.restore | quote }}
  {{- end }}
data:
  REPLICAS: {{ quote $replicas }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $shrinks := gt (dig "spec" "replicas" 0 $running | int) $replicas }}
{{- /* A rollback runs the hooks of an old revision, and `helm template` sees no cluster. Both cannot know whether it shrinks. */}}
{{- range $event := list "rollback" "upgrade" }}
{{- if and $replicas (or (eq $event "rollback") $shrinks (not $running)) }}
---
# Members whose pods are about to go leave the cluster first, so the others keep a quorum.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $event }}
  annotations:
    helm.sh/hook: pre-{{ $event }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 1
  activeDeadlineSeconds: 240
  template:
    spec:
      {{- include "varve.pod" $ | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: keep
          {{- include "varve.container" $ | nindent 10 }}
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {cpu: 500m, memory: 128Mi}}
          command:
            - varvectl
            - member
            - keep
            - --if-running={{ not (and $shrinks (eq $event "upgrade")) }}
            {{- range until $replicas }}
            - --endpoints={{ include "varve.scheme" $ }}://{{ $name }}-{{ . }}.{{ include "varve.peers" $ }}
            - {{ $name }}-{{ . }}
            {{- end }}
          {{- with $.Values.tlsSecret }}
          env:
            {{- include "varve.tlsVariables" $ | nindent 12 }}
          volumeMounts:
            - {name: tls, mountPath: /etc/varve/tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: {{ . }}}
          {{- end }}
{{- end }}
{{- end }}
