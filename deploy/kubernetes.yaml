# Three nodes with disks and TLS. Build the image with the Dockerfile, and create the secret first:
#   tumen certs init; for n in 0 1 2; do tumen certs issue tumen-$n --host tumen; done
#   mv certs/ca.key .
#   for secret in cookie token read-token; do openssl rand -hex 32 > certs/$secret; done
#   kubectl create secret generic tumen --from-file=certs
# Each pod can read the keys of the others. Before you scale down, run `tumen drain NODE --leave`.
apiVersion: v1
kind: Service
metadata: { name: tumen-nodes }
spec:
  clusterIP: None
  # A node becomes ready only after it has found the other nodes, so DNS must also list unready pods.
  publishNotReadyAddresses: true
  selector: { app: tumen }
  ports: [{ name: cluster, port: 7100 }]
---
apiVersion: v1
kind: Service
metadata: { name: tumen }
spec:
  selector: { app: tumen }
  ports: [{ name: https, port: 8080 }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: tumen }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: tumen } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: tumen }
spec:
  serviceName: tumen-nodes
  replicas: 3
  # Starts all pods together. Otherwise the first pod would wait for a majority forever.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector: { matchLabels: { app: tumen } }
  template:
    metadata: { labels: { app: tumen } }
    spec:
      # Otherwise Kubernetes would add environment variables for the service, such as TUMEN_PORT.
      enableServiceLinks: false
      # Must be longer than the stop delay plus the stop deadline. A pod exits as soon as its work has moved.
      terminationGracePeriodSeconds: 75
      # Without fsGroupChangePolicy, each start changes the group and the mode of every file.
      securityContext: { runAsNonRoot: true, fsGroup: 10001, fsGroupChangePolicy: OnRootMismatch, seccompProfile: { type: RuntimeDefault } }
      # A majority of the voters must survive the loss of a host.
      topologySpreadConstraints:
        - maxSkew: 1
          # While fewer than three hosts are usable, as during a drain, a pod stays Pending instead of sharing a host.
          # On a cluster that has fewer hosts, such as kind or minikube, remove this line.
          minDomains: 3
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector: { matchLabels: { app: tumen } }
        # This is only a preference, so that pods can also start while a zone is down, or on hosts without a zone.
        # `tumen status` shows how the nodes are spread.
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: tumen } }
      containers:
        - name: tumen
          image: tumen
          imagePullPolicy: IfNotPresent
          # `preStop` doesn't drain the node. A stop hands over the primaries and the children, and the replicas stay on the volume.
          # A drain would transfer the replicas away and back in every deploy. Drain a node only before you remove its volume permanently.
          env:
            - { name: TUMEN_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: TUMEN_LISTEN, value: ":7100" }
            - { name: TUMEN_ADVERTISE, value: "$(TUMEN_NAME).tumen-nodes:7100" }
            - { name: TUMEN_HTTP_ADDR, value: ":8080" }
            - { name: TUMEN_HTTP, value: "https://127.0.0.1:8080" }
            - { name: TUMEN_JOIN, value: "tumen-0.tumen-nodes:7100,tumen-1.tumen-nodes:7100,tumen-2.tumen-nodes:7100" }
            - { name: TUMEN_BOOTSTRAP_EXPECT, value: "3" }
            - { name: TUMEN_STOP_DELAY, value: 5s }
            - { name: TUMEN_STOP_DEADLINE, value: 60s }
            # Must be longer than a pod's start time, minReadySeconds and the stop delay combined.
            - { name: TUMEN_REBALANCE_CHILDREN_AFTER, value: 25s }
            # This value changes whenever the pod template changes, so that `actors=tried` also checks a new environment.
            - { name: TUMEN_RELEASE, valueFrom: { fieldRef: { fieldPath: "metadata.labels['controller-revision-hash']" } } }
            # Empty unless Kubernetes copies the host's label to the pod; see docs/operations/placement.md.
            - { name: TUMEN_ZONE, valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } } }
            - { name: TUMEN_LOG, value: json }
            - { name: TUMEN_COOKIE_FILE, value: /etc/tumen/cookie }
            - { name: TUMEN_HTTP_TOKEN_FILE, value: /etc/tumen/token }
            # For backup.yaml and for metrics.
            - { name: TUMEN_HTTP_READ_TOKEN_FILE, value: /etc/tumen/read-token }
            - { name: TUMEN_TLS_CA_FILE, value: /etc/tumen/ca.crt }
            - { name: TUMEN_TLS_CERT_FILE, value: "/etc/tumen/$(TUMEN_NAME).crt" }
            - { name: TUMEN_TLS_KEY_FILE, value: "/etc/tumen/$(TUMEN_NAME).key" }
          ports: [{ name: cluster, containerPort: 7100 }, { name: https, containerPort: 8080 }]
          # Reading a large data directory may take minutes.
          startupProbe: { httpGet: { path: /health, port: 8080 }, periodSeconds: 2, failureThreshold: 300 }
          # A restarted pod is ready once its replicas have caught up. The others stay ready meanwhile.
          # `actors=tried` stops a rollout whose workers or children can't start. After `kubectl rollout undo`, delete the unready pod.
          # `arbiter=may-fail` matters once you add an arbiter.
          readinessProbe: { httpGet: { path: "/ready?actors=tried&arbiter=may-fail", port: 8080 }, periodSeconds: 2 }
          livenessProbe: { httpGet: { path: /health, port: 8080 }, timeoutSeconds: 5, failureThreshold: 6 }
          # There is no CPU limit, because throttling delays each call and each renewal of the lease.
          # The node sizes its caches from the memory limit, and stops accepting more data before it reaches that limit.
          resources: { requests: { cpu: 500m, memory: 1Gi }, limits: { memory: 1Gi } }
          securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
          volumeMounts:
            - { name: data, mountPath: /var/lib/tumen }
            - { name: secrets, mountPath: /etc/tumen, readOnly: true }
      volumes:
        - { name: secrets, secret: { secretName: tumen, defaultMode: 0440 } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 10Gi } } }
