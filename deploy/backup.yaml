# A nightly backup of the cluster in kubernetes.yaml, handed to restic. Create the repository with `restic init`, and this secret:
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
      # A job that hangs must end before the next night's is due.
      activeDeadlineSeconds: 21600
      template:
        spec:
          # Each attempt is a new pod, and so begins with an empty directory.
          restartPolicy: Never
          enableServiceLinks: false
          securityContext: { runAsNonRoot: true, runAsUser: 10001, fsGroup: 10001 }
          # They run one after another, and a failed one ends the attempt.
          initContainers:
            - name: backup
              image: tumen
              imagePullPolicy: IfNotPresent
              args: [backup, /backup/nightly, --record-later]
              env: &client
                - { name: TUMEN_HTTP, value: "https://tumen:8080" }
                - { name: TUMEN_HTTP_TOKEN_FILE, value: /etc/tumen/token }
                - { name: TUMEN_TLS_CA_FILE, value: /etc/tumen/ca.crt }
              securityContext: &confined { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
              volumeMounts: &mounts
                - { name: backup, mountPath: /backup }
                - { name: secrets, mountPath: /etc/tumen, readOnly: true }
            # A restic that was killed leaves a lock, which would fail every later night. This removes those older than 30 minutes.
            - name: unlock
              image: &restic restic/restic:0.18.0
              args: [unlock]
              envFrom: &repository [{ secretRef: { name: tumen-restic } }]
              env: &scratch [{ name: RESTIC_CACHE_DIR, value: /backup/cache }, { name: TMPDIR, value: /backup }]
              securityContext: *confined
              volumeMounts: [{ name: backup, mountPath: /backup }]
            # Or rclone, with `copy /backup/nightly REMOTE:PATH` and a new path each night.
            - name: upload
              image: *restic
              # Each pod has another name, and restic keeps the snapshots of each host apart.
              args: [backup, --host, tumen, --tag, tumen, /backup/nightly]
              envFrom: *repository
              env: *scratch
              securityContext: *confined
              volumeMounts: [{ name: backup, mountPath: /backup }]
            # Only now does the cluster count it, so a failed upload raises the alert too.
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
            # It must hold one whole backup.
            - { name: backup, emptyDir: { sizeLimit: 20Gi } }
            - name: secrets
              secret:
                secretName: tumen
                defaultMode: 0440
                items: [{ key: token, path: token }, { key: ca.crt, path: ca.crt }]
