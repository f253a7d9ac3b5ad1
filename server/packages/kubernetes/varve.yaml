# Three members of one cluster. All pods have the same command line, on every start.
apiVersion: v1
kind: Service
metadata:
  name: varve
  labels: {app: varve}
spec:
  # For clients. It leads to the members that are ready.
  selector: {app: varve}
  ports:
    - {name: client, port: 2379}
---
apiVersion: v1
kind: Service
metadata:
  name: varve-members
  labels: {app: varve}
spec:
  # For members, which find each other before they are ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: varve}
  ports:
    - {name: peer, port: 2380}
    - {name: client, port: 2379}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: varve
  labels: {app: varve}
spec:
  # With three members, two must stay.
  maxUnavailable: 1
  selector:
    matchLabels: {app: varve}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: varve
  labels: {app: varve}
spec:
  serviceName: varve-members
  replicas: 3
  # Members wait for each other, so they must start together.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: varve}
  template:
    metadata:
      labels: {app: varve}
    spec:
      # The members need no access to Kubernetes.
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: varve}
      containers:
        - name: varve
          image: varve:0.6.0
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources: {limits: {memory: 2Gi}, requests: {cpu: 250m, memory: 512Mi}}
          command:
            - varve-etcd
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --join=dns:///varve-members.$(POD_NAMESPACE).svc
            - --expect=3
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # A member that replays a long log or receives a snapshot has an hour to start.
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
          # The service leads to a pod for a moment after its deletion.
          lifecycle:
            preStop:
              exec: {command: [sleep, "5"]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 8Gi
