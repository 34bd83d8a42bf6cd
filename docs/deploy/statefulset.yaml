# Three members that elect their primary. Build the Dockerfile beside this file, push the image, and name it below.
#
#   kubectl apply -f docs/deploy/statefulset.yaml
#
# Pods of the same namespace with the label kevy-client: "true" use kevy-0.kevy:6004, kevy-1.kevy:6004 and kevy-2.kevy:6004 as Sentinels
# of the service "mymaster". docs/guides/kubernetes.md says how to admit others, and how to roll out a change.
apiVersion: v1
kind: Service
metadata:
  name: kevy
spec:
  clusterIP: None
  # Members must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {app: kevy}
  ports:
    - {name: clients, port: 6004}
    - {name: metrics, port: 9121}
---
# kevy has no authentication, so whoever reaches a port can use it. The cluster's network plugin must enforce policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kevy
spec:
  podSelector:
    matchLabels: {app: kevy}
  policyTypes: [Ingress]
  ingress:
    # The members reach all ports of each other.
    - from:
        - podSelector:
            matchLabels: {app: kevy}
    - from:
        - podSelector:
            matchLabels: {kevy-client: "true"}
      ports:
        - {port: 6004}
    - from:
        - namespaceSelector:
            matchLabels: {kevy-metrics: "true"}
      ports:
        - {port: 9121}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kevy
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: kevy}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kevy
spec:
  serviceName: kevy
  # The number of entries in KEVY_CLUSTER_PEERS.
  replicas: 3
  # No member is ready before a primary is elected.
  podManagementPolicy: Parallel
  # A rolling update of parallel pods can stop one while another is away, and so leave no majority. A pod gets a change when it is deleted.
  updateStrategy: {type: OnDelete}
  # A restarted member votes again after 5 s.
  minReadySeconds: 10
  selector:
    matchLabels: {app: kevy}
  template:
    metadata:
      labels: {app: kevy}
      # alerts.yml expects these targets to get the label job="kevy".
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9121"}
    spec:
      enableServiceLinks: false
      # A stop can take 60 s to hand over the only whole copy, and about 40 s more to write the log to a slow disk.
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {app: kevy}
      containers:
        - name: kevy
          # Replace this. The domain does not exist, so that no other project's image is pulled.
          image: registry.invalid/kevy:0.2.1
          env:
            - name: KEVY_CLUSTER_NODE_ID
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: KEVY_CLUSTER_PEERS
              value: kevy-0@kevy-0.kevy:6204:6004,kevy-1@kevy-1.kevy:6204:6004,kevy-2@kevy-2.kevy:6204:6004
            - {name: KEVY_BIND, value: 0.0.0.0}
            - {name: KEVY_PORT, value: "6004"}
            - {name: KEVY_DIR, value: /data}
            - {name: KEVY_THREADS, value: "2"}
            - {name: KEVY_REPLICATION_LISTEN_PORT_BASE, value: "16004"}
            # The limit below also has to cover backlogs, full syncs and clients' buffers.
            - {name: KEVY_MAXMEMORY, value: 1gb}
            - {name: KEVY_METRICS_LISTEN, value: "0.0.0.0:9121"}
          ports:
            - {name: clients, containerPort: 6004}
            - {name: metrics, containerPort: 9121}
          resources:
            requests: {cpu: "2", memory: 3Gi}
            limits: {memory: 3Gi}
          # It succeeds while the data is loaded, so no startup probe is needed.
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
