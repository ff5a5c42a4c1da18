# Sends the backups to S3 instead of a claim. List it after the component `backup`. It needs a
# Secret taskq-s3 with BACKUP_URL (s3://BUCKET/PREFIX/), AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY
# and, for servers other than Amazon's, AWS_ENDPOINT_URL.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

patches:
  - path: cron-job.yaml
  - patch: |
      $patch: delete
      apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: taskq-backups
