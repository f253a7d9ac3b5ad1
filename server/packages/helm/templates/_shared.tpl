{{- /* After `helm upgrade --reuse-values` from chart 0.2.0, each newer value is missing. So the templates have their defaults too. */}}

{{- /* The labels of the members. No other pod may have them, because the services select by them. */}}
{{- define "varve.labels" }}
{{- dict "app.kubernetes.io/name" "varve" "app.kubernetes.io/instance" .Release.Name | toJson }}
{{- end }}

{{- define "varve.scheme" }}
{{- ternary "http" "https" (empty .Values.tlsSecret) }}
{{- end }}

{{- /* HOST:PORT of all members for each other. One member's has its name and a dot before that. */}}
{{- define "varve.peers" }}
{{- $flag := join " " .Values.flags | regexFind "-listen-peer-urls[= ][^ ,]+" }}
{{- .Release.Name }}-members.{{ .Release.Namespace }}.svc{{ regexFind ":[0-9]+$" $flag | default ":2380" }}
{{- end }}

{{- /* The settings of all pods. */}}
{{- define "varve.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- if ne (toString .Values.userId) "auto" }}
  {{- $user := .Values.userId | default 10001 | int64 }}
  runAsUser: {{ $user }}
  runAsGroup: {{ $user }}
  fsGroup: {{ $user }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- range $name := list "imagePullSecrets" "nodeSelector" "priorityClassName" "tolerations" }}
{{- with get $.Values $name }}
{{ $name }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The settings of all containers. */}}
{{- define "varve.container" -}}
image: {{ printf "%s:%v" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "varve.tlsVariables" -}}
- {name: VARVECTL_CACERT, value: /etc/varve/tls/ca.crt}
- {name: VARVECTL_CERT, value: /etc/varve/tls/tls.crt}
- {name: VARVECTL_KEY, value: /etc/varve/tls/tls.key}
{{- end }}

{{- /* The specification of a volume, from values with `size` and `class`. */}}
{{- define "varve.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .class }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ .size }}
{{- end }}
