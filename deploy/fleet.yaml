# Three pods without volumes; see docs/operations/fleet.md. Build the image with the Dockerfile, and create the secrets first:
#   tumen certs init; openssl rand -hex 32 > certs/cookie; openssl rand -hex 32 > certs/token
#   kubectl create secret generic fleet --from-file=certs/cookie --from-file=certs/token --from-file=certs/ca.crt
#   kubectl create secret generic fleet-authority --from-file=certs/ca.crt --from-file=certs/ca.key
apiVersion: v1
kind: Service
metadata: { name: fleet-nodes }
spec:
  clusterIP: None
  # A node becomes ready only after it has found the other nodes, so DNS must also list unready pods.
  publishNotReadyAddresses: true
  selector: { app: fleet }
  ports: [{ name: cluster, port: 7100 }]
---
apiVersion: v1
kind: Service
metadata: { name: fleet }
spec:
  selector: { app: fleet }
  ports: [{ name: https, port: 8080 }]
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
  # New pods may become voters, so they must remain a minority until they have shown that they work.
  strategy: { rollingUpdate: { maxSurge: 1, maxUnavailable: 0 } }
  selector: { matchLabels: { app: fleet } }
  template:
    metadata: { labels: { app: fleet } }
    spec:
      # A node needs only DNS, and no permissions for the Kubernetes API.
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Must be longer than the stop delay plus the stop deadline. A pod exits as soon as its children have moved.
      terminationGracePeriodSeconds: 75
      securityContext: { runAsNonRoot: true, fsGroup: 10001, seccompProfile: { type: RuntimeDefault } }
      # A majority must survive the loss of a host. Each version is spread separately, because the old pods will be gone.
      topologySpreadConstraints:
        - maxSkew: 1
          # While fewer than three hosts are usable, as during a drain, a pod stays Pending instead of sharing a host.
          # On a cluster that has fewer hosts, such as kind or minikube, remove this line.
          minDomains: 3
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector: { matchLabels: { app: fleet } }
          matchLabelKeys: [pod-template-hash]
        # This is only a preference, so that pods can also start while a zone is down, or on hosts without a zone.
        # `tumen status` shows how the nodes are spread.
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: fleet } }
          matchLabelKeys: [pod-template-hash]
      # A certificate contains its node's name, so each pod issues its own. Only this container sees the authority's key.
      # The certificate is valid for a year. Replace a pod that reports `certificate_expires`.
      initContainers:
        - name: certificate
          image: tumen
          imagePullPolicy: IfNotPresent
          command: [sh, -ec, 'ln -sf /etc/authority/ca.crt /etc/authority/ca.key /etc/certs; tumen certs issue "$POD" --dir /etc/certs --host fleet --force']
          env: [&pod { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }]
          securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
          volumeMounts:
            - { name: certs, mountPath: /etc/certs }
            - { name: authority, mountPath: /etc/authority, readOnly: true }
      containers:
        - name: tumen
          image: tumen
          imagePullPolicy: IfNotPresent
          env:
            - { name: TUMEN_JOIN, value: "fleet-nodes:7100" }
            - { name: TUMEN_BOOTSTRAP_EXPECT, value: "3" }
            # All data is lost when all pods stop. fleet-arbiter.yaml keeps the children, and kubernetes.yaml keeps everything.
            - { name: TUMEN_MEMORY_ONLY, value: "true" }
            # Clears the two directories that the image sets. Otherwise, after all pods have exited, a restarted pod would wait for
            # the previous members.
            - { name: TUMEN_DATA_DIR, value: "" }
            - { name: TUMEN_STATE_DIR, value: "" }
            # The node records its running handlers here. After a restart, the cluster can then block the code that crashed the container.
            - { name: XDG_RUNTIME_DIR, value: /var/lib/tumen }
            - { name: TUMEN_HTTP_ADDR, value: ":8080" }
            - { name: TUMEN_STOP_DELAY, value: 5s }
            - { name: TUMEN_STOP_DEADLINE, value: 60s }
            # Must be longer than a pod's start time, minReadySeconds and the stop delay combined.
            - { name: TUMEN_REBALANCE_CHILDREN_AFTER, value: 25s }
            # This value changes whenever the pod template changes, so that `actors=tried` also checks a new environment.
            - { name: TUMEN_RELEASE, valueFrom: { fieldRef: { fieldPath: "metadata.labels['pod-template-hash']" } } }
            # Empty unless Kubernetes copies the host's label to the pod; see docs/operations/placement.md.
            - { name: TUMEN_ZONE, valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } } }
            - { name: TUMEN_LOG, value: json }
            - { name: TUMEN_COOKIE_FILE, value: /etc/tumen/cookie }
            - { name: TUMEN_HTTP_TOKEN_FILE, value: /etc/tumen/token }
            - *pod
            - { name: TUMEN_TLS_CA_FILE, value: /etc/tumen/ca.crt }
            - { name: TUMEN_TLS_CERT_FILE, value: "/etc/certs/$(POD).crt" }
            - { name: TUMEN_TLS_KEY_FILE, value: "/etc/certs/$(POD).key" }
            - { name: TUMEN_HTTP, value: "https://127.0.0.1:8080" }
          ports: [{ name: cluster, containerPort: 7100 }, { name: https, containerPort: 8080 }]
          # `actors=tried` stops a rollout whose workers or children can't start. `arbiter=may-fail` matters once you add an arbiter.
          readinessProbe: { httpGet: { path: "/ready?actors=tried&arbiter=may-fail", port: 8080 }, periodSeconds: 2 }
          livenessProbe: { httpGet: { path: /health, port: 8080 }, timeoutSeconds: 5, failureThreshold: 6 }
          # There is no CPU limit, because throttling delays each call and each renewal of the lease.
          resources: { requests: { cpu: 500m, memory: 1Gi }, limits: { memory: 1Gi } }
          securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
          volumeMounts:
            - { name: runtime, mountPath: /var/lib/tumen }
            - { name: secrets, mountPath: /etc/tumen, readOnly: true }
            - { name: certs, mountPath: /etc/certs, readOnly: true }
      volumes:
        - { name: runtime, emptyDir: {} }
        - { name: secrets, secret: { secretName: fleet, defaultMode: 0440 } }
        - { name: certs, emptyDir: { medium: Memory } }
        - { name: authority, secret: { secretName: fleet-authority, defaultMode: 0440 } }
