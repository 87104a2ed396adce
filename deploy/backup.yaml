# Backs up the cluster from kubernetes.yaml every night, and uploads the backup with restic.
# First create the repository with `restic init`, and create this secret:
#   kubectl create secret generic tumen-restic --from-literal=RESTIC_REPOSITORY=… --from-literal=RESTIC_PASSWORD=…
# Add the variables that your store needs, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
apiVersion: batch/v1
kind: CronJob
metadata: { name: tumen-backup }
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A failed job is retried once.
      backoffLimit: 1
      # Terminates a job that hangs, before the next night's job is due.
      activeDeadlineSeconds: 21600
      template:
        spec:
          # Each attempt is a new pod, and so begins with an empty directory.
          restartPolicy: Never
          enableServiceLinks: false
          securityContext: { runAsNonRoot: true, runAsUser: 10001, fsGroup: 10001, seccompProfile: { type: RuntimeDefault } }
          # These containers run in order. If one of them fails, the whole attempt fails.
          initContainers:
            - name: backup
              image: tumen
              imagePullPolicy: IfNotPresent
              args: [backup, /backup/nightly, --record-later]
              env: &client
                - { name: TUMEN_HTTP, value: "https://tumen:8080" }
                - { name: TUMEN_HTTP_TOKEN_FILE, value: /etc/tumen/read-token }
                - { name: TUMEN_TLS_CA_FILE, value: /etc/tumen/ca.crt }
              securityContext: &confined { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
              volumeMounts: &mounts
                - { name: backup, mountPath: /backup }
                - { name: secrets, mountPath: /etc/tumen, readOnly: true }
            # If restic is killed, it leaves a lock that would make all later backups fail. This step removes locks older than 30 minutes.
            - name: unlock
              image: &restic restic/restic:0.18.0
              args: [unlock]
              envFrom: &repository [{ secretRef: { name: tumen-restic } }]
              env: &scratch [{ name: RESTIC_CACHE_DIR, value: /backup/cache }, { name: TMPDIR, value: /backup }]
              securityContext: *confined
              volumeMounts: [{ name: backup, mountPath: /backup }]
            # To use rclone instead, run `copy /backup/nightly REMOTE:PATH` with a new path each night.
            - name: upload
              image: *restic
              # The host name is fixed, because each pod has a different name and restic groups its snapshots by host.
              args: [backup, --host, tumen, --tag, tumen, /backup/nightly]
              envFrom: *repository
              env: *scratch
              securityContext: *confined
              volumeMounts: [{ name: backup, mountPath: /backup }]
            # The cluster records the backup only after the upload, so a failed upload also triggers the alert for an old backup.
            - name: record
              image: tumen
              imagePullPolicy: IfNotPresent
              args: [backup, /backup/nightly, --record]
              env: *client
              securityContext: *confined
              volumeMounts: *mounts
          containers:
            - name: prune
              image: *restic
              args: [forget, --tag, tumen, --keep-daily, "14", --keep-weekly, "8", --prune]
              envFrom: *repository
              env: *scratch
              securityContext: *confined
              volumeMounts: [{ name: backup, mountPath: /backup }]
          volumes:
            # This volume must be large enough for one complete backup.
            - { name: backup, emptyDir: { sizeLimit: 20Gi } }
            - name: secrets
              secret:
                secretName: tumen
                defaultMode: 0440
                # A backup needs only the role `read`.
                items: [{ key: read-token, path: read-token }, { key: ca.crt, path: ca.crt }]
