{{- $restore := .Values.restore | default dict }}
{{- $name := .Release.Name }}
{{- if and $restore.claim .Release.IsInstall }}
{{- $claims := lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" }}
{{- range $claims.items }}
{{- if regexMatch (printf "^data-%s-[0-9]+$" $name) .metadata.name }}
{{- fail (printf "restore: the volume %s of a former member exists, and would bring its data back: delete it first" .metadata.name) }}
{{- end }}
{{- end }}
{{- $url := printf "%s://%s-0.%s" (include "varve.scheme" .) $name (include "varve.peers" .) }}
{{- /* Tools that render a chart without its cluster delete the objects of hooks at each sync. They get no volume. */}}
{{- if $claims }}
{{- if not (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $restore.claim) }}
{{- fail (printf "restore.claim: this namespace has no volume %s" $restore.claim) }}
{{- end }}
# The first member's volume is filled before any pod starts, and never again. The other members join that one.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  labels: {{ include "varve.labels" . }}
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-weight: "-1"
    # Without a policy, Helm would delete a volume of this name.
    helm.sh/hook-delete-policy: never
spec:
  {{- include "varve.claim" .Values.storage | nindent 2 }}
---
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    spec:
      {{- include "varve.pod" . | nindent 6 }}
      {{- with (.Values.affinity).nodeAffinity }}
      affinity: {nodeAffinity: {{ toJson . }}}
      {{- end }}
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "varve.container" . | nindent 10 }}
          resources: {{ toJson .Values.resources }}
          command:
            - varvectl
            - snapshot
            - restore
            - {{ printf "/backup/%s" $restore.path | quote }}
            - --data-dir=/var/lib/etcd/data
            - --name={{ $name }}-0
            - --initial-advertise-peer-urls={{ $url }}
            - --initial-cluster={{ $name }}-0={{ $url }}
            {{- range $restore.flags }}
            - {{ quote . }}
            {{- end }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
            - {name: backup, mountPath: /backup, readOnly: true}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-{{ $name }}-0}
        - name: backup
          persistentVolumeClaim: {claimName: {{ quote $restore.claim }}}
{{- else if $restore.claim }}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-replicas" $name) }}
{{- if ne (dig "metadata" "annotations" "varve/restored" "" $installed) (toJson $restore) }}
{{- fail "restore: only `helm install` restores: uninstall this release, and delete the volumes of its members first" }}
{{- end }}
{{- end }}
