# Three pods without volumes; see docs/operations/fleet.md. Build the image with the Dockerfile, and create the secret first:
#   openssl rand -hex 32 > cookie; openssl rand -hex 32 > token
#   kubectl create secret generic fleet --from-file=cookie --from-file=token
apiVersion: v1
kind: Service
metadata: { name: fleet-nodes }
spec:
  clusterIP: None
  # A node becomes ready only after it has found the others.
  publishNotReadyAddresses: true
  selector: { app: fleet }
  ports: [{ name: cluster, port: 7100 }]
---
apiVersion: v1
kind: Service
metadata: { name: fleet }
spec:
  selector: { app: fleet }
  ports: [{ name: http, port: 8080 }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: fleet }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: fleet } }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: fleet }
spec:
  replicas: 3
  minReadySeconds: 10
  # New pods may vote, so they must stay a minority until they have proven to run.
  strategy: { rollingUpdate: { maxSurge: 1, maxUnavailable: 0 } }
  selector: { matchLabels: { app: fleet } }
  template:
    metadata: { labels: { app: fleet } }
    spec:
      # A node needs only DNS, and no rights in the API.
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Longer than the stop delay and the stop deadline together. A pod ends as soon as its children have moved.
      terminationGracePeriodSeconds: 75
      securityContext: { runAsNonRoot: true, fsGroup: 10001, seccompProfile: { type: RuntimeDefault } }
      # The loss of one host must leave a majority. Each version spreads by itself, because the old pods will be gone.
      topologySpreadConstraints:
        - maxSkew: 1
          # While fewer than three hosts are usable, as during a drain, a pod stays Pending and does not share a host.
          # On a cluster that has fewer hosts, such as kind or minikube, remove this line.
          minDomains: 3
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector: { matchLabels: { app: fleet } }
          matchLabelKeys: [pod-template-hash]
        # A preference only, so that pods also start while a zone is away, and on hosts without one. `tumen status` shows the result.
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: fleet } }
          matchLabelKeys: [pod-template-hash]
      containers:
        - name: tumen
          image: tumen
          imagePullPolicy: IfNotPresent
          env:
            - { name: TUMEN_JOIN, value: "fleet-nodes:7100" }
            - { name: TUMEN_BOOTSTRAP_EXPECT, value: "3" }
            # The image sets these two. A pod that remembered its former members would wait for them after all have ended.
            - { name: TUMEN_DATA_DIR, value: "" }
            - { name: TUMEN_STATE_DIR, value: "" }
            # A restarted container finds here which code has crashed it, and the cluster blocks that code.
            - { name: XDG_RUNTIME_DIR, value: /var/lib/tumen }
            - { name: TUMEN_HTTP_ADDR, value: ":8080" }
            - { name: TUMEN_STOP_DELAY, value: 5s }
            - { name: TUMEN_STOP_DEADLINE, value: 60s }
            # Longer than the start of a pod, minReadySeconds and the stop delay together.
            - { name: TUMEN_REBALANCE_CHILDREN_AFTER, value: 25s }
            # Changes with this template, so that `actors=tried` also checks a new environment.
            - { name: TUMEN_RELEASE, valueFrom: { fieldRef: { fieldPath: "metadata.labels['pod-template-hash']" } } }
            # Empty unless Kubernetes copies the host's label to the pod; see docs/operations/zones.md.
            - { name: TUMEN_ZONE, valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } } }
            - { name: TUMEN_LOG, value: json }
            - { name: TUMEN_COOKIE_FILE, value: /etc/tumen/cookie }
            - { name: TUMEN_HTTP_TOKEN_FILE, value: /etc/tumen/token }
          ports: [{ name: cluster, containerPort: 7100 }, { name: http, containerPort: 8080 }]
          # `actors=tried` stops a rollout whose workers or children can't start. `arbiter=may-fail` matters once you add an arbiter.
          readinessProbe: { httpGet: { path: "/ready?actors=tried&arbiter=may-fail", port: 8080 }, periodSeconds: 2 }
          livenessProbe: { httpGet: { path: /health, port: 8080 }, timeoutSeconds: 5, failureThreshold: 6 }
          # There is no CPU limit, because throttling delays each call and each renewal of the lease.
          resources: { requests: { cpu: 500m, memory: 1Gi }, limits: { memory: 1Gi } }
          securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
          volumeMounts:
            - { name: runtime, mountPath: /var/lib/tumen }
            - { name: secrets, mountPath: /etc/tumen, readOnly: true }
      volumes:
        - { name: runtime, emptyDir: {} }
        - { name: secrets, secret: { secretName: fleet, defaultMode: 0440 } }
