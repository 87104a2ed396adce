# Optional, beside fleet-arbiter.yaml; a cluster administrator applies it. See docs/operations/fleet.md.
# A busy API server otherwise queues the renewals of the Lease behind the slow requests of other workloads.
apiVersion: flowcontrol.apiserver.k8s.io/v1
kind: FlowSchema
metadata: { name: fleet }
spec:
  # Kubernetes' own controllers renew their Leases at this level.
  priorityLevelConfiguration: { name: leader-election }
  # This comes before the built-in schema for all service accounts, which has 9000.
  matchingPrecedence: 1000
  distinguisherMethod: { type: ByUser }
  rules:
    # Replace `default` by the namespace of your pods, in both places.
    - subjects: [{ kind: ServiceAccount, serviceAccount: { name: fleet, namespace: default } }]
      resourceRules:
        - { apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update], namespaces: [default] }
