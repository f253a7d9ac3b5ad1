{{- $name := .Release.Name }}
{{- $labels := include "varve.labels" . }}
{{- $scheme := include "varve.scheme" . }}
{{- range .Values.flags }}
{{- if and (toString . | contains "-listen-client-urls=") (toString . | contains ":2379" | not) }}
{{- fail "flags: --listen-client-urls must keep port 2379, to which the service leads" }}
{{- end }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
  {{- with .Values.serviceAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  selector: {{ $labels }}
  ports:
    - {name: client, port: 2379}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-members
  labels: {{ $labels }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    - {name: peer, port: 2380}
    - {name: client, port: 2379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $labels }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  serviceName: {{ $name }}-members
  replicas: {{ .Values.replicas }}
  podManagementPolicy: Parallel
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
      terminationGracePeriodSeconds: 60
      {{- if .Values.affinity }}
      affinity: {{ toJson .Values.affinity }}
      {{- else }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{ $labels }}
      {{- end }}
      containers:
        - name: varve
          {{- include "varve.container" . | nindent 10 }}
          resources: {{ toJson .Values.resources }}
          command:
            - varve-etcd
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --join=dns:///{{ $name }}-members.$(POD_NAMESPACE).svc
            - --expect=$(REPLICAS)
            {{- if .Values.tlsSecret }}
            - --cert-file=/etc/varve/tls/tls.crt
            - --key-file=/etc/varve/tls/tls.key
            - --trusted-ca-file=/etc/varve/tls/ca.crt
            - --client-cert-auth
            - --peer-cert-file=/etc/varve/tls/tls.crt
            - --peer-key-file=/etc/varve/tls/tls.key
            - --peer-trusted-ca-file=/etc/varve/tls/ca.crt
            - --peer-client-cert-auth
            {{- end }}
            {{- range .Values.flags }}
            - {{ . | quote }}
            {{- end }}
          envFrom: [configMapRef: {name: {{ $name }}-replicas}]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            {{- if .Values.tlsSecret }}
            - name: VARVECTL_ENDPOINTS
              value: https://$(POD_NAME).{{ $name }}-members.$(POD_NAMESPACE).svc:2379
            {{- include "varve.tlsVariables" . | nindent 12 }}
            {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            failureThreshold: 720
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec: {command: [sleep, "5"]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
            {{- if .Values.tlsSecret }}
            - {name: tls, mountPath: /etc/varve/tls, readOnly: true}
            {{- end }}
      {{- if .Values.tlsSecret }}
      volumes:
        - name: tls
          secret: {secretName: {{ .Values.tlsSecret }}}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        {{- include "varve.claim" .Values.storage | nindent 8 }}
